//! How a service and its methods are written in Rust: type parameters and signatures.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;

/// Type parameters and their bounds.
#[derive(Debug, Clone, Default)]
pub struct Generics {
    /// The parameters, each with its default type.
    pub parameters: Vec<(Ident, Option<TokenStream>)>,
    /// All bounds, as the predicates of a `where` clause.
    pub predicates: Vec<TokenStream>,
}

/// How a method is written in Rust.
#[derive(Debug, Clone, Default)]
pub struct Signature {
    /// Whether the handler takes a `&ServerContext`.
    pub has_context: bool,
    /// The names and types of the arguments. Unless there is exactly one, the method's
    /// [request](super::Method::request) is a tuple of them.
    pub arguments: Vec<(Ident, TokenStream)>,
    /// The return type, if it is an alias or has a custom error type.
    pub output: Option<TokenStream>,
    /// The default implementation: its parameters, including `&self`, and the body of its `async move` block.
    pub default: Option<(TokenStream, TokenStream)>,
    /// The trait's type parameters that are needed to call this method.
    pub generics: Generics,
}

impl Generics {
    /// The names of the parameters.
    pub fn names(&self) -> Vec<&Ident> {
        self.parameters.iter().map(|(name, _)| name).collect()
    }

    /// Returns `<K, V>`, or `None` without parameters.
    pub fn list(&self) -> Option<TokenStream> {
        let names = self.names();
        (!names.is_empty()).then(|| quote!(<#(#names),*>))
    }

    /// Returns `where K: Key, V: Value`, or `None` without bounds.
    pub fn where_clause(&self) -> Option<TokenStream> {
        let predicates = &self.predicates;
        (!predicates.is_empty()).then(|| quote!(where #(#predicates),*))
    }

    /// Returns a `PhantomData` type that uses all of the parameters, or `None` without parameters.
    pub(crate) fn marker(&self) -> Option<TokenStream> {
        let names = self.names();
        (!names.is_empty()).then(|| quote!(::core::marker::PhantomData<fn() -> (#(#names,)*)>))
    }
}

impl Signature {
    /// The signature with a context, one request, and `Status` as the error.
    pub fn plain(request: &TokenStream) -> Self {
        Self {
            has_context: true,
            arguments: vec![(Ident::new("request", Span::call_site()), request.clone())],
            output: None,
            default: None,
            generics: Generics::default(),
        }
    }

    /// Returns the expression that builds the request from the arguments.
    pub(crate) fn request(&self) -> TokenStream {
        let names = self.arguments.iter().map(|(name, _)| name);
        if self.arguments.len() == 1 { quote!(#(#names)*) } else { quote!((#(#names),*)) }
    }
}
