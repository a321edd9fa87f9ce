//! Lets generated functions bind the argument names of a user's trait.
//!
//! A method declaration may name its arguments freely, but a function with a body reads each name as a
//! pattern. If a constant, static, struct or variant of that name is in scope, the pattern refers to it
//! instead of binding the argument. Macro hygiene does not help, because it does not apply to items.
//!
//! A binding may shadow a function, though. The bodies therefore go into a block that declares an empty
//! function for each name, which hides the user's item. Renaming the arguments would also compile, but
//! rustdoc and editors show the names that an implementation uses.

use std::collections::BTreeMap;

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::{format_ident, quote};

use crate::model::{Declaration, Method, Service, Signature};

/// The names under which one service's generated functions bind their arguments.
pub(super) struct Bindings<'a> {
    declaration: &'a Declaration,
    /// All of the user's types and bounds that can appear in the block.
    types: TokenStream,
}

impl<'a> Bindings<'a> {
    pub(super) fn new(service: &Service, declaration: &'a Declaration) -> Self {
        let requests = service.methods.iter().map(|method| &method.request);
        let responses = service.methods.iter().map(|method| &method.response);
        let outputs = declaration.signatures.values().filter_map(|signature| signature.output.as_ref());
        let bounds = declaration.generics.predicates.iter().chain(&declaration.supertraits);

        let types = requests.chain(responses).chain(outputs).chain(bounds).cloned().collect();
        Self { declaration, types }
    }

    /// Returns whether the user chose the argument names. In a `.proto` service, every argument is called
    /// `request`.
    pub(super) fn has_user_names(&self) -> bool {
        !self.declaration.signatures.is_empty()
    }

    /// Returns the method's signature for use in a function with a body. Pass that function's `impl` to
    /// [`enclose`](Self::enclose).
    pub(super) fn signature(&self, method: &Method) -> Signature {
        let mut signature = self.declaration.signature(method);
        if !self.has_user_names() {
            return signature;
        }

        let names: Vec<_> = signature.arguments.iter().map(|(name, _)| unraw(name)).collect();
        for (name, _) in &mut signature.arguments {
            // In a trait that `macro_rules!` generates, two argument names may differ only in hygiene. Such
            // names must keep their spans to remain distinct.
            let is_unique = names.iter().filter(|other| **other == unraw(name)).count() == 1;
            *name = self.bound_name(name);

            // Mark the name as macro-generated. The `bindings_with_variant_name` lint rejects an argument
            // that is named after a variant of its own type, but ignores generated code. Emitting an `allow`
            // instead would conflict with a user's `forbid`.
            if is_unique {
                *name = respan(name, name.span().resolved_at(Span::call_site()));
            }
        }
        signature
    }

    /// Wraps `impl` blocks in a scope that hides any user item with the same name as an argument.
    pub(super) fn enclose(&self, implementations: TokenStream) -> TokenStream {
        if !self.has_user_names() {
            return implementations;
        }

        let arguments = self.declaration.signatures.values().flat_map(|signature| &signature.arguments);
        let mut functions = BTreeMap::new();
        for (name, _) in arguments {
            // Use the macro's span, or lints and editors would treat the function as the user's code.
            let function = respan(&self.bound_name(name), Span::call_site());
            functions.insert(unraw(&function), function);
        }
        let functions = functions.values();

        quote! {
            #[allow(dead_code, clippy::all, clippy::pedantic)]
            const _: () = {
                #(fn #functions() {})*
                #implementations
            };
        }
    }

    /// Returns the name to bind the argument to. This is the argument's own name, unless a type such as
    /// `[u8; size]` may refer to an item with that name, which [`enclose`](Self::enclose) would hide.
    fn bound_name(&self, name: &Ident) -> Ident {
        if may_mention(self.types.clone(), &unraw(name)) { format_ident!("__{}", name) } else { name.clone() }
    }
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

/// Returns whether the tokens contain `name`, or a macro call that could expand to it.
fn may_mention(tokens: TokenStream, name: &str) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Group(group) => may_mention(group.stream(), name),
        TokenTree::Ident(ident) => unraw(&ident) == name,
        TokenTree::Punct(mark) => mark.as_char() == '!',
        TokenTree::Literal(_) => false,
    })
}

fn unraw(ident: &Ident) -> String {
    ident.to_string().trim_start_matches("r#").to_owned()
}
