//! Supports `#[cfg]` and `#[cfg_attr]` on methods.
//!
//! A macro cannot evaluate a `cfg` condition, so it expands to two copies of the service, one for each
//! outcome. The compiler discards one copy before it expands the other. Conditions on the trait itself have
//! already been evaluated.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::{Attribute, ItemTrait, Meta, Token, TraitItem};

use crate::arguments::Arguments;
use crate::errors::Errors;

/// Finds the first `cfg` condition on a method, if any, and emits one copy of the service for each outcome of
/// that condition. Unrelated mistakes are left for the parser to report.
pub(crate) fn split(arguments: &TokenStream, item: &ItemTrait) -> syn::Result<Option<TokenStream>> {
    let first = item.items.iter().find_map(|item| match item {
        TraitItem::Fn(method) => method.attrs.iter().find_map(parts),
        _ => None,
    });
    let Some((condition, _)) = first else { return Ok(None) };

    let runtime = Arguments::parse(arguments.clone(), &mut Errors::default()).runtime;
    let text = condition.to_string();
    let with = assume(item.clone(), &text, true)?;
    let without = assume(item.clone(), &text, false)?;

    Ok(Some(quote! {
        #[cfg(#condition)] #[#runtime::service(#arguments)] #with
        #[cfg(not(#condition))] #[#runtime::service(#arguments)] #without
    }))
}

/// Splits a `cfg` or `cfg_attr` attribute into its condition and the remaining tokens.
fn parts(attribute: &Attribute) -> Option<(TokenStream, TokenStream)> {
    let list = attribute.meta.require_list().ok()?;
    (list.path.is_ident("cfg") || list.path.is_ident("cfg_attr")).then(|| {
        let mut tokens = list.tokens.clone().into_iter();
        let is_comma = |token: &TokenTree| matches!(token, TokenTree::Punct(mark) if mark.as_char() == ',');
        let condition = tokens.by_ref().take_while(|token| !is_comma(token)).collect();
        (condition, tokens.collect())
    })
}

/// Rewrites the trait on the assumption that `condition` evaluates to `holds`.
fn assume(mut service: ItemTrait, condition: &str, holds: bool) -> syn::Result<ItemTrait> {
    'items: for mut item in std::mem::take(&mut service.items) {
        if let TraitItem::Fn(method) = &mut item {
            for attribute in std::mem::take(&mut method.attrs) {
                let is_cfg = attribute.path().is_ident("cfg");
                match parts(&attribute).filter(|(other, _)| other.to_string() == condition) {
                    None => method.attrs.push(attribute),
                    Some((_, rest)) if is_cfg && !rest.is_empty() => {
                        let help = "`cfg` takes one condition; combine several with `all(..)` or `any(..)`";
                        return Err(syn::Error::new_spanned(rest, help));
                    }
                    Some((_, rest)) if holds => {
                        let added = Punctuated::<Meta, Token![,]>::parse_terminated.parse2(rest)?;
                        method.attrs.extend(added.into_iter().map(|meta| Attribute { meta, ..attribute }));
                    }
                    Some(_) if is_cfg => continue 'items,
                    Some(_) => {}
                }
            }
        }
        service.items.push(item);
    }
    Ok(service)
}
