//! Handles the built-in Rust attributes that the model cannot represent, by moving them from the trait to the
//! generated code.

use gorums_gen::model::Service;
use proc_macro2::TokenStream;
use quote::quote;
use syn::{Attribute, Expr, Ident, Item, ItemTrait, Meta, TraitItem, parse_quote};

/// The built-in attributes, grouped by the generated items that they apply to.
#[derive(Default)]
pub(crate) struct Builtin {
    every_item: Vec<Attribute>,
    service: Vec<Attribute>,
    methods: Vec<(Ident, Attribute)>,
}

impl Builtin {
    pub(crate) fn take(service: &mut ItemTrait) -> Self {
        let mut builtin = Self::default();

        // The macro only runs if the trait's `cfg` conditions hold, so they can be dropped.
        service.attrs.retain(|attribute| !attribute.path().is_ident("cfg"));

        let is_hidden =
            |attribute: &Attribute| attribute.parse_args::<Ident>().is_ok_and(|word| word == "hidden");
        let (hidden, others) = builtin.take_from(&mut service.attrs).into_iter().partition(is_hidden);
        builtin.service = others;
        builtin.every_item.extend(hidden);

        for item in &mut service.items {
            if let TraitItem::Fn(method) = item {
                let own = builtin.take_from(&mut method.attrs);
                let name = &method.sig.ident;
                builtin.methods.extend(own.into_iter().map(|attribute| (name.clone(), attribute)));
            }
        }

        builtin
    }

    /// Removes the built-in attributes, and returns those that apply only to the trait or method that they
    /// are written on. The others are added to `every_item`.
    fn take_from(&mut self, attributes: &mut Vec<Attribute>) -> Vec<Attribute> {
        // If any doc attribute is computed, as in `#[doc = include_str!(..)]`, move all of them to preserve
        // their order.
        let has_computed_docs = attributes.iter().any(|attribute| {
            matches!(&attribute.meta, Meta::NameValue(doc) if doc.path.is_ident("doc") && !matches!(doc.value, Expr::Lit(_)))
        });

        let mut own = Vec::new();
        for attribute in std::mem::take(attributes) {
            let name = attribute.path().segments.first().map(|first| first.ident.to_string());
            match (name.as_deref().unwrap_or_default(), &attribute.meta) {
                // `expect` becomes `allow`, because a method's name and types appear in many items, and not
                // all of them trigger the lint.
                ("allow" | "expect", Meta::List(syn::MetaList { tokens, .. })) => {
                    self.every_item.push(parse_quote!(#[allow(#tokens)]));
                }
                // `forbid` becomes `deny`, because `forbid` would conflict with the `allow` attributes in the
                // generated code.
                ("forbid", Meta::List(syn::MetaList { tokens, .. })) => {
                    own.push(parse_quote!(#[deny(#tokens)]));
                }
                ("doc", Meta::NameValue(_)) if !has_computed_docs => attributes.push(attribute),
                ("warn" | "deny" | "doc" | "must_use" | "rustfmt" | "clippy" | "diagnostic", _) => {
                    own.push(attribute);
                }
                _ => attributes.push(attribute),
            }
        }

        own.extend(has_computed_docs.then(|| parse_quote!(#[doc = ""])));
        own
    }

    pub(crate) fn apply(&self, service: &Service, code: TokenStream) -> syn::Result<TokenStream> {
        if self.every_item.is_empty() && self.service.is_empty() && self.methods.is_empty() {
            return Ok(code);
        }

        let mut items = syn::parse2::<syn::File>(code)?.items;
        for item in &mut items {
            let Item::Trait(item) = item else { continue };
            if item.ident == service.ident {
                // Repeat the `allow`s after the service's attributes, so that a method's `allow` overrides
                // the service's `deny`.
                let allowed = self.every_item.iter().filter(|attribute| attribute.path().is_ident("allow"));
                item.attrs.splice(..0, self.service.iter().chain(allowed).cloned());
            }

            for method in &mut item.items {
                let TraitItem::Fn(method) = method else { continue };
                let own = self.methods.iter().filter(|(name, _)| *name == method.sig.ident);
                method.attrs.splice(..0, own.map(|(_, attribute)| attribute.clone()));
            }
        }

        let every_item = &self.every_item;
        Ok(items.iter().map(|item| quote!(#(#every_item)* #item)).collect())
    }
}
