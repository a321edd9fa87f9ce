//! Generates the methods of the service trait, and the glue code that connects them to the runtime.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;

use super::docs_or;
use crate::model::{Method, Service, Signature};

/// Generates the method's declaration in the trait. Implementations write it as an `async fn`.
pub(super) fn declaration(service: &Service, method: &Method, signature: &Signature) -> TokenStream {
    let Method { ident, deprecated, .. } = method;
    let docs = docs_or(
        &method.docs,
        &format!(" Handles `{}`, {}.", service.wire_name(method), method.call_type.with_article()),
    );

    if let Some((parameters, block)) = &signature.default {
        let future = future(service, method, signature);
        return quote!(#docs #deprecated fn #ident(#parameters) -> #future { async move #block });
    }

    let head = head(service, method, signature);
    quote!(#docs #deprecated #head;)
}

/// Generates the method's signature, without a body. Its parameters are [`context`], the arguments, and
/// [`updates`].
pub(super) fn head(service: &Service, method: &Method, signature: &Signature) -> TokenStream {
    let Service { runtime, .. } = service;
    let Method { ident, response, .. } = method;

    let context = context();
    let context = signature.has_context.then(|| quote!(, #context: &#runtime::codegen::ServerContext));
    let arguments = signature.arguments.iter().map(|(name, ty)| {
        if method.call_type.is_upload() {
            quote!(#name: #runtime::codegen::Requests<#ty>)
        } else {
            quote!(#name: #ty)
        }
    });
    let updates = updates();
    let updates =
        method.call_type.is_streaming().then(|| quote!(, #updates: #runtime::codegen::Updates<#response>));

    let future = future(service, method, signature);
    quote!(fn #ident(&self #context #(, #arguments)* #updates) -> #future)
}

/// Generates the closure through which the runtime calls the method on `implementation`.
pub(super) fn closure(
    service: &Service,
    method: &Method,
    signature: &Signature,
    implementation: &TokenStream,
) -> TokenStream {
    let ident = &method.ident;
    let context = context();
    let request = signature.request();
    let inner = Ident::new("inner", Span::mixed_site());
    let updates = method.call_type.is_streaming().then(updates).map(|updates| quote!(, #updates));
    let passed = signature.has_context.then(|| quote!(, &#context));

    // A request holds its turn until its context is dropped, so keep the context alive even if the handler
    // does not take it.
    let turn = Ident::new("_turn", Span::mixed_site());
    let kept = (!signature.has_context).then(|| quote!(let #turn = #context;));

    let arguments = signature.arguments.iter().map(|(name, _)| name);
    let mut call = quote!(#implementation::#ident(&#inner #passed #(, #arguments)* #updates).await);
    if let Some(conversion) = conversion(service, method, signature) {
        call = quote!(#conversion::into_sent(#call));
    }

    quote!(|#inner, #context, #request #updates| async move { #kept #call })
}

/// Returns the `HandlerResult` path that converts the method's custom return type to and from a `Status`
/// result, if it has such a type.
pub(super) fn conversion(service: &Service, method: &Method, signature: &Signature) -> Option<TokenStream> {
    let runtime = &service.runtime;
    let output = signature.output.as_ref()?;
    let reply = reply(method);
    Some(quote!(<#output as #runtime::codegen::HandlerResult<#reply>>))
}

/// Returns the name of the context parameter. Its hygienic span prevents a clash with an argument of the same
/// name.
pub(super) fn context() -> Ident {
    Ident::new("ctx", Span::mixed_site())
}

/// Returns the name of the parameter that sends streaming replies. It is hygienic, like [`context`].
pub(super) fn updates() -> Ident {
    Ident::new("updates", Span::mixed_site())
}

fn future(service: &Service, method: &Method, signature: &Signature) -> TokenStream {
    let runtime = &service.runtime;
    let reply = reply(method);
    let output = match &signature.output {
        Some(output) => output.clone(),
        None if method.call_type.is_one_way() => quote!(()),
        None => quote!(::core::result::Result<#reply, #runtime::codegen::Status>),
    };
    quote!(impl ::core::future::Future<Output = #output> + ::core::marker::Send)
}

/// Returns the `Ok` type of the handler's result.
fn reply(method: &Method) -> TokenStream {
    if method.call_type.is_streaming() { quote!(()) } else { method.response.clone() }
}
