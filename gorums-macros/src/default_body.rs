//! Prepares a method's default body for the generated trait, where it becomes an `async move` block.
//!
//! Such a block captures only the variables and fields that it uses, whereas an `async fn` owns all of its
//! arguments until it finishes. As the compiler does for an `async fn`, this module therefore moves each
//! argument into the block, and matches its pattern there.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::{Block, FnArg, Pat, PatIdent, PatType, Signature};

/// Returns the parameters and the body of a method whose future is `async move BODY`.
pub(crate) fn rebind_arguments(signature: &Signature, body: &Block) -> (TokenStream, TokenStream) {
    let mut parameters = Vec::new();
    let mut bindings = Vec::new();

    for (index, input) in signature.inputs.iter().enumerate() {
        let FnArg::Typed(PatType { pat: pattern, ty, .. }) = input else {
            parameters.push(quote!(#input));
            continue;
        };

        if let Pat::Ident(PatIdent { by_ref: None, subpat: None, ident, .. }) = &**pattern {
            // Keep the name, because rustdoc and editors show it.
            parameters.push(quote!(#ident: #ty));
            // The name has the user's span, so clippy would blame them for this statement.
            bindings.push(quote! {
                #[allow(clippy::shadow_same, clippy::used_underscore_binding, clippy::no_effect_underscore_binding)]
                let #pattern = #ident;
            });
        } else {
            // The variable keeps the parts alive that the pattern does not move.
            let name = Ident::new(&format!("__argument{index}"), Span::mixed_site());
            parameters.push(quote!(#name: #ty));
            bindings.push(quote!(let mut #name = #name; let #pattern = #name;));
        }
    }

    // Without the parentheses, the `unused_braces` lint would report a body that fits on one line.
    (quote!(#(#parameters),*), quote!({ #(#bindings)* (#body) }))
}
