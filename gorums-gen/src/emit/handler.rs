//! Generates the methods of the service trait, and the glue code that connects them to the runtime.

use proc_macro2::{Ident, TokenStream};
use quote::quote;

use super::bindings::Bindings;
use super::docs_or;
use crate::model::{Method, Service, Signature};

/// Generates the method's declaration in the trait. Implementations write it as an `async fn`.
pub(super) fn declaration(service: &Service, method: &Method) -> TokenStream {
    let signature = &method.signature;
    let Method { ident, deprecated, .. } = method;
    let docs = docs_or(
        &method.docs,
        &format!(" Handles `{}`, {}.", service.wire_name(method), method.call_type.with_article()),
    );

    if let Some((parameters, block)) = &signature.default {
        let future = future(service, method, signature);
        return quote!(#docs #deprecated fn #ident(#parameters) -> #future { async move #block });
    }

    let head = head(service, method, signature, &mut Bindings::default());
    quote!(#docs #deprecated #head;)
}

/// Generates the method's signature, without a body. Its parameters are [`context`], the arguments, and
/// [`updates`].
pub(super) fn head(
    service: &Service,
    method: &Method,
    signature: &Signature,
    bindings: &mut Bindings,
) -> TokenStream {
    let Service { runtime, .. } = service;
    let Method { ident, response, .. } = method;

    let context = signature.has_context.then(|| context(bindings));
    let context = context.map(|context| quote!(, #context: &#runtime::codegen::ServerContext));
    let arguments = signature.arguments.iter().map(|(name, ty)| {
        if method.call_type.is_upload() {
            quote!(#name: #runtime::codegen::Requests<#ty>)
        } else {
            quote!(#name: #ty)
        }
    });
    let updates =
        updates(method, bindings).map(|updates| quote!(, #updates: #runtime::codegen::Updates<#response>));

    let future = future(service, method, signature);
    quote!(fn #ident(&self #context #(, #arguments)* #updates) -> #future)
}

/// Generates the closure through which the runtime calls the method on `implementation`.
pub(super) fn closure(
    service: &Service,
    method: &Method,
    signature: &Signature,
    implementation: &TokenStream,
    bindings: &mut Bindings,
) -> TokenStream {
    let ident = &method.ident;
    let context = context(bindings);
    let request = signature.request();
    let inner = bindings.variable("inner");
    let updates = updates(method, bindings).map(|updates| quote!(, #updates));
    let passed = signature.has_context.then(|| quote!(, &#context));

    // A request holds its turn until its context is dropped, so keep the context alive even if the handler
    // does not take it.
    let turn = (!signature.has_context).then(|| bindings.variable("_turn"));
    let kept = turn.map(|turn| quote!(let #turn = #context;));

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

/// Binds the context parameter.
pub(super) fn context(bindings: &mut Bindings) -> Ident {
    bindings.variable("ctx")
}

/// Binds the parameter that sends streaming replies, if the method has one.
pub(super) fn updates(method: &Method, bindings: &mut Bindings) -> Option<Ident> {
    method.call_type.is_streaming().then(|| bindings.variable("updates"))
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
