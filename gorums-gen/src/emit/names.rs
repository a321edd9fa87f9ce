//! Chooses names for generated code that differ from every name in the user's service.
//!
//! Macro hygiene cannot do this: it does not cover type parameters, lifetimes or fields, and the text that
//! `build.rs` or protoc writes has none. A name that only the expansion of a user's type macro mentions is
//! not visible here.

use std::collections::BTreeSet;

use proc_macro2::{Ident, TokenStream, TokenTree};
use quote::{format_ident, quote};

use crate::model::Service;

/// The prefix of generated names, unless one of the user's names starts with it.
const SHORTEST_PREFIX: &str = "__";

/// Chooses the generated names for one service.
#[derive(Clone, Default)]
pub(super) struct Names {
    /// A run of underscores with which none of the user's names starts.
    prefix: String,
    /// Whether the service itself uses the name `T`.
    is_t_taken: bool,
}

impl Names {
    pub(super) fn new(service: &Service) -> Self {
        let Service { ident, runtime, .. } = service;
        let methods = service.methods.iter().map(|method| &method.ident);
        let signatures = service.methods.iter().map(|method| &method.signature);
        let arguments = signatures.flat_map(|signature| &signature.arguments).map(|(name, _)| name);
        let parameters = service.generics.names();
        let bounds = bounds(service);
        let messages = messages(service);

        let mut taken = BTreeSet::new();
        let written = quote!(#ident #runtime #(#methods)* #(#arguments)* #(#parameters)* #bounds #messages);
        collect_names(written, &mut taken);

        let mut prefix = SHORTEST_PREFIX.to_owned();
        while taken.iter().any(|name| name.starts_with(&prefix)) {
            prefix.push('_');
        }
        Self { prefix, is_t_taken: taken.contains("T") }
    }

    /// Returns `name` with a prefix that distinguishes it from all of the user's names.
    pub(super) fn prefixed(&self, name: &str) -> Ident {
        format_ident!("{}{name}", self.prefix)
    }

    /// Returns `T` if it is free, and the [prefixed](Self::prefixed) `name` otherwise.
    pub(super) fn t_or_prefixed(&self, name: &str) -> Ident {
        if self.is_t_taken { self.prefixed(name) } else { format_ident!("T") }
    }
}

/// Returns the bounds of the user's trait, as a comma-separated list.
pub(super) fn bounds(service: &Service) -> TokenStream {
    let bounds = service.generics.predicates.iter().chain(&service.supertraits);
    quote!(#(#bounds,)*)
}

/// Returns the types in the signatures of the user's methods, as a comma-separated list.
pub(super) fn messages(service: &Service) -> TokenStream {
    let messages = service.methods.iter().flat_map(|method| [&method.request, &method.response]);
    let outputs = service.methods.iter().filter_map(|method| method.signature.output.as_ref());
    quote!(#(#messages,)* #(#outputs,)*)
}

pub(super) fn unraw(ident: &Ident) -> String {
    ident.to_string().trim_start_matches("r#").to_owned()
}

fn collect_names(tokens: TokenStream, names: &mut BTreeSet<String>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => collect_names(group.stream(), names),
            TokenTree::Ident(ident) => _ = names.insert(unraw(&ident)),
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
}
