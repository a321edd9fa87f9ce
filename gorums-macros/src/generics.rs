//! Parses a service's type parameters and supertraits.

use gorums_gen::model::Generics;
use proc_macro2::{Ident, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::{GenericParam, ItemTrait, Type, WherePredicate};

use crate::errors::Errors;

/// Returns the trait's type parameters and its supertraits.
pub(crate) fn parse(item: &ItemTrait, errors: &mut Errors) -> (Generics, Vec<TokenStream>) {
    let mut generics = Generics::default();
    let mut supertraits: Vec<_> = item.supertraits.iter().map(ToTokens::to_token_stream).collect();

    for parameter in &item.generics.params {
        match parameter {
            GenericParam::Type(syn::TypeParam { attrs, ident, bounds, default, .. }) => {
                if let Some(attribute) = attrs.first() {
                    errors.at(attribute, "a service's type parameters cannot have attributes; remove this");
                }
                let default = default.as_ref().map(|(_, ty)| ty.to_token_stream());
                generics.parameters.push((ident.clone(), default));
                generics.predicates.extend((!bounds.is_empty()).then(|| quote!(#ident: #bounds)));
            }
            GenericParam::Lifetime(_) => {
                errors.at(
                    parameter,
                    "a service cannot have lifetime parameters, because messages own their data; remove this",
                );
            }
            GenericParam::Const(_) => {
                let help = "a service cannot have const parameters; use a type parameter for the type that \
                            needs this constant";
                errors.at(parameter, help);
            }
        }
    }

    for predicate in item.generics.where_clause.iter().flat_map(|clause| &clause.predicates) {
        match predicate {
            WherePredicate::Type(bound) if bound.lifetimes.is_none() && is_self(&bound.bounded_ty) => {
                supertraits.extend(bound.bounds.iter().map(ToTokens::to_token_stream));
            }
            other => generics.predicates.push(other.to_token_stream()),
        }
    }

    for predicate in generics.predicates.iter().filter(|predicate| mentions(predicate, "Self")) {
        errors.at(
            predicate,
            "a service's bounds cannot use `Self`, because they also apply to callers; name the type instead",
        );
    }

    (generics, supertraits)
}

/// Returns the type parameters that `types` need, with their bounds. This includes parameters that appear
/// only in the bounds of other needed parameters.
pub(crate) fn needed_by(types: &TokenStream, all: &Generics) -> Generics {
    let mentioned = |tokens: &TokenStream| -> Vec<&Ident> {
        all.names().into_iter().filter(|name| mentions(tokens, &name.to_string())).collect()
    };

    let mut needed = mentioned(types);
    // Every pass adds at least one parameter until the set is complete, so one pass per parameter is enough.
    for _ in &all.parameters {
        for predicate in &all.predicates {
            if mentioned(&bounded_type(predicate)).iter().any(|name| needed.contains(name)) {
                needed.extend(mentioned(predicate));
            }
        }
    }

    let mut generics = all.clone();
    generics.parameters.retain(|(name, _)| needed.contains(&name));
    generics.predicates.retain(|predicate| mentioned(predicate).iter().all(|name| needed.contains(name)));
    generics
}

fn bounded_type(predicate: &TokenStream) -> TokenStream {
    match syn::parse2(predicate.clone()) {
        Ok(WherePredicate::Type(predicate)) => predicate.bounded_ty.into_token_stream(),
        _ => TokenStream::new(),
    }
}

/// Returns whether any path in the tokens starts with `name`.
fn mentions(tokens: &TokenStream, name: &str) -> bool {
    let mut follows_colon = false;
    tokens.clone().into_iter().any(|token| {
        let is_found = match &token {
            TokenTree::Group(group) => mentions(&group.stream(), name),
            TokenTree::Ident(ident) => ident == name && !follows_colon,
            TokenTree::Punct(_) | TokenTree::Literal(_) => false,
        };
        follows_colon = matches!(&token, TokenTree::Punct(mark) if mark.as_char() == ':');
        is_found
    })
}

fn is_self(ty: &Type) -> bool {
    matches!(ty, Type::Path(path) if path.qself.is_none() && path.path.is_ident("Self"))
}
