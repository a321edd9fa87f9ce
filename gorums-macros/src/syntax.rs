//! Parses a trait even if its methods have syntax errors, because an editor expands the macro after every
//! keystroke.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::parse::discouraged::Speculative;
use syn::parse::{Parse, ParseStream, Parser};
use syn::{Attribute, FnModifiers, ItemTrait, TraitItem, TraitItemFn};

use crate::errors::Errors;

/// Returns the trait with the methods that could be parsed, or `None` if the syntax error is outside its
/// braces.
pub(crate) fn parse_trait(tokens: TokenStream, errors: &mut Errors) -> Option<ItemTrait> {
    errors.keep(syn::parse2(tokens.clone())).or_else(|| {
        let mut header: Vec<_> = tokens.into_iter().collect();
        let TokenTree::Group(body) = header.pop()? else { return None };
        let item: ItemTrait = syn::parse2(quote!(#(#header)* {})).ok()?;
        Some(ItemTrait { items: methods.parse2(body.stream()).ok()?, ..item })
    })
}

/// Returns whether only the method's signature could be parsed. In that case, the syntax error has already
/// been reported.
pub(crate) fn is_unfinished(function: &TraitItemFn) -> bool {
    function.default.is_none() && function.semi_token.is_none()
}

/// Parses as many methods as possible, skipping any token that does not start one.
fn methods(input: ParseStream<'_>) -> syn::Result<Vec<TraitItem>> {
    let mut methods = Vec::new();
    while !input.is_empty() {
        let attempt = |parse: fn(ParseStream<'_>) -> syn::Result<TraitItemFn>| {
            let fork = input.fork();
            parse(&fork).ok().inspect(|_| input.advance_to(&fork))
        };
        match attempt(TraitItemFn::parse).or_else(|| attempt(unfinished)) {
            Some(method) => methods.push(TraitItem::Fn(method)),
            None => drop(input.parse::<TokenTree>()?),
        }
    }
    Ok(methods)
}

fn unfinished(input: ParseStream<'_>) -> syn::Result<TraitItemFn> {
    Ok(TraitItemFn {
        attrs: Attribute::parse_outer(input)?,
        modifiers: FnModifiers::default(),
        sig: input.parse()?,
        default: None,
        semi_token: None,
    })
}
