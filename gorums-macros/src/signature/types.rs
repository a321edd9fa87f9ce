//! Helpers that inspect the types in a signature and check which of them can be messages.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{GenericArgument, PathArguments, PathSegment, Type};

use crate::errors::Errors;

/// Checks that a message type is owned, and is either a named type, or a tuple or array of named types.
///
/// The compiler checks whether the codec can encode the type, and its error includes the codec's own advice.
pub(super) fn check_message(ty: &Type, what: &str, errors: &mut Errors) -> Option<Type> {
    let ty = ungrouped(ty);
    match ty {
        Type::Reference(_) => {
            errors.at(ty, format!("a {what} must own its data; write `{}`", owned_name(ty)));
        }
        Type::Path(_) | Type::Tuple(_) | Type::Array(_) => match unnamed(ty.to_token_stream()) {
            None => return Some(ty.clone()),
            Some(Unnamed::SelfType) => {
                errors.at(ty, format!("a {what} type cannot use `Self`; name the type instead"));
            }
            Some(Unnamed::Lifetime) => {
                let help = "must own its data; use types without lifetimes, such as `String` for `&str`";
                errors.at(ty, format!("a {what} {help}"));
            }
            Some(Unnamed::Opaque) => {
                errors.at(ty, format!("a {what} must have a concrete type; write it out in full"));
            }
        },
        _ => errors.at(ty, format!("a {what} must have a concrete message type; use a named type")),
    }
    None
}

/// Returns the owned type to suggest instead of `ty`: `String` for `&str`, `Vec<T>` for `&[T]`, and `T` for
/// `&T`.
pub(super) fn owned_name(ty: &Type) -> String {
    match ungrouped(ty) {
        Type::Reference(reference) => owned_name(&reference.elem),
        Type::Slice(slice) => format!("Vec<{}>", owned_name(&slice.elem)),
        other => match source_text(other).as_str() {
            "str" => "String".to_owned(),
            "Path" | "std::path::Path" => "std::path::PathBuf".to_owned(),
            name => name.to_owned(),
        },
    }
}

/// Formats a type as it would appear in source code, without the spaces that token printing adds around
/// punctuation.
fn source_text(ty: &Type) -> String {
    let mut text = ty.to_token_stream().to_string();
    for mark in ["::", "<", ">", ",", ";"] {
        text = text.replace(&format!(" {mark}"), mark);
    }
    for mark in ["::", "<", "&"] {
        text = text.replace(&format!("{mark} "), mark);
    }
    text
}

/// A construct that is not allowed in a message type.
pub(super) enum Unnamed {
    SelfType,
    Lifetime,
    /// An `impl`, `_` or `dyn` type.
    Opaque,
}

pub(super) fn unnamed(tokens: TokenStream) -> Option<Unnamed> {
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        let found = match &token {
            TokenTree::Group(group) => unnamed(group.stream()),
            TokenTree::Ident(ident) if ident == "Self" => Some(Unnamed::SelfType),
            TokenTree::Ident(ident) if ident == "impl" || ident == "dyn" || ident == "_" => {
                Some(Unnamed::Opaque)
            }
            TokenTree::Punct(punct) if punct.as_char() == '&' => Some(Unnamed::Lifetime),
            TokenTree::Punct(punct) if punct.as_char() == '\'' => {
                let name = tokens.peek().map(ToString::to_string);
                (name.as_deref() != Some("static")).then_some(Unnamed::Lifetime)
            }
            _ => None,
        };
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Unwraps the invisible group that surrounds a `$name:ty` fragment from `macro_rules!`.
pub(super) fn ungrouped(ty: &Type) -> &Type {
    if let Type::Group(group) = ty { ungrouped(&group.elem) } else { ty }
}

pub(super) fn is_unit(ty: &Type) -> bool {
    matches!(ungrouped(ty), Type::Tuple(tuple) if tuple.elems.is_empty())
}

pub(super) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ungrouped(ty) {
        Type::Path(path) if path.qself.is_none() => path.path.segments.last(),
        _ => None,
    }
}

/// Returns whether the last segment of the type's path is `name`.
pub(super) fn is_named(ty: &Type, name: &str) -> bool {
    last_segment(ty).is_some_and(|segment| segment.ident == name)
}

/// Returns the type arguments in `<..>`, or an empty list if any argument is not a type.
pub(super) fn type_arguments(segment: &PathSegment) -> Vec<Type> {
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return Vec::new() };
    let types = arguments.args.iter().map(|argument| match argument {
        GenericArgument::Type(ty) => Some(ty.clone()),
        _ => None,
    });
    types.collect::<Option<_>>().unwrap_or_default()
}
