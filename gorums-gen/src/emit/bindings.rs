//! Lets generated functions bind any name, whatever items the user has in scope.
//!
//! A method declaration may name its arguments freely, but a function with a body reads each name as a
//! pattern. If a constant, static, struct or variant of that name is in scope, the pattern refers to it
//! instead of binding the argument. Macro hygiene does not help, because it does not apply to items.
//!
//! A binding may shadow a function, though. The bodies therefore go into a block that declares an empty
//! function for each name, which hides the user's item. Renaming the arguments would also compile, but
//! rustdoc and editors show the names that an implementation uses.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::quote;

use super::names::{Names, bounds, messages, unraw};
use crate::model::{Method, Service, Signature};

/// The names that the functions in one block bind. The default renames nothing, which suits declarations
/// without a body.
#[derive(Default)]
pub(super) struct Bindings {
    names: Names,
    /// The names of the values that the user's types in the block refer to, such as `size` in `[u8; size]`.
    values_in_types: BTreeSet<String>,
    /// Whether those types call a macro, which could refer to any value.
    has_type_macro: bool,
    /// The functions that hide the user's items, keyed by name.
    hiding_functions: BTreeMap<String, Ident>,
}

impl Bindings {
    /// Starts a block in which all of the user's types and bounds can appear.
    pub(super) fn new(service: &Service) -> Self {
        let mut bindings = Self::without_messages(service);
        bindings.find_values(messages(service));
        bindings
    }

    /// Starts a block in which only the bounds of the user's trait can appear.
    pub(super) fn without_messages(service: &Service) -> Self {
        let mut bindings = Self { names: Names::new(service), ..Self::default() };
        bindings.find_values(bounds(service));
        bindings
    }

    /// Binds a method's arguments, and returns its signature for use in a function with a body.
    pub(super) fn signature(&mut self, method: &Method) -> Signature {
        let mut signature = method.signature.clone();
        let names: Vec<_> = signature.arguments.iter().map(|(name, _)| unraw(name)).collect();
        for (name, _) in &mut signature.arguments {
            // In a trait that `macro_rules!` generates, two argument names may differ only in hygiene. Such
            // names must keep their spans to remain distinct.
            let is_unique = names.iter().filter(|other| **other == unraw(name)).count() == 1;
            *name = self.bind(name);

            // Mark the name as macro-generated. The `bindings_with_variant_name` lint rejects an argument
            // that is named after a variant of its own type, but ignores generated code. Emitting an `allow`
            // instead would conflict with a user's `forbid`.
            if is_unique {
                *name = respan(name, name.span().resolved_at(Span::call_site()));
            }
        }
        signature
    }

    /// Binds one of the generated code's own variables. Its hygienic span prevents a clash with an argument
    /// of the same name. A `.proto` service needs no hygiene, because its arguments are all called `request`.
    pub(super) fn variable(&mut self, name: &str) -> Ident {
        self.bind(&Ident::new(name, Span::mixed_site()))
    }

    /// Wraps `impl` blocks in a scope that hides any user item with the same name as a binding.
    pub(super) fn enclose(self, implementations: &TokenStream) -> TokenStream {
        let functions = self.hiding_functions.values();
        quote! {
            #[allow(dead_code, clippy::all, clippy::pedantic)]
            const _: () = {
                #(const fn #functions() {})*
                #implementations
            };
        }
    }

    /// Returns the name to bind. This is `name` itself, unless a type may refer to an item with that name,
    /// which [`enclose`](Self::enclose) would hide.
    fn bind(&mut self, name: &Ident) -> Ident {
        let mut bound = name.clone();
        if self.has_type_macro || self.values_in_types.contains(&unraw(name)) {
            bound = self.names.prefixed(&unraw(name));
            bound.set_span(name.span());
        }

        // Use the macro's span, or lints and editors would treat the function as the user's code.
        self.hiding_functions.insert(unraw(&bound), respan(&bound, Span::call_site()));
        bound
    }

    /// Records the names in `types` that may refer to values.
    fn find_values(&mut self, types: TokenStream) {
        let tokens: Vec<_> = types.into_iter().collect();
        for (index, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Group(group) => self.find_values(group.stream()),
                TokenTree::Ident(ident) if !continues_path(&tokens[index + 1..]) => {
                    self.values_in_types.insert(unraw(ident));
                }
                TokenTree::Punct(mark) => self.has_type_macro |= mark.as_char() == '!',
                TokenTree::Ident(_) | TokenTree::Literal(_) => {}
            }
        }
    }
}

/// Returns whether `rest` starts with `::name`. The name before it, such as `bytes` in `bytes::Bytes`, is
/// then a module or a type, which a function does not hide.
fn continues_path(rest: &[TokenTree]) -> bool {
    let is_colon = |token: &TokenTree| matches!(token, TokenTree::Punct(mark) if mark.as_char() == ':');
    matches!(rest, [first, second, TokenTree::Ident(_), ..] if is_colon(first) && is_colon(second))
}

/// Returns `name` with a span that belongs to the macro.
fn respan(name: &Ident, span: Span) -> Ident {
    // The new span uses the macro's edition, in which `gen` is a keyword. The user's edition may be older and
    // allow `gen` as a name.
    if name == "gen" {
        return Ident::new_raw("gen", span);
    }

    let mut name = name.clone();
    name.set_span(span);
    name
}
