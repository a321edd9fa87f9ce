//! Generates the constants that describe each method: its wire name, message types and call type.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};

use super::{allow_lints, docs};
use crate::model::{CallType, Codec, Method, Service};

pub(super) fn items(service: &Service) -> TokenStream {
    let Service { visibility, deprecated, .. } = service;
    let docs = docs(&[format!(" Wire names and call types for the `{}` service.", service.full_name())]);
    let allow = allow_lints(service);
    let ident = service.methods_ident();

    let (fields, implementations) = if let Some(marker) = service.generics.marker() {
        let names = service.generics.names();
        let implementations = service.methods.iter().map(|method| {
            let method_generics = &method.signature.generics;
            let generics = method_generics.list();
            let where_clause = method_generics.where_clause();
            let owner = owner(service, method);
            let constant = constant(service, method);
            quote!(#allow impl #generics #owner #where_clause { #constant })
        });
        (Some(quote!(<#(#names = ()),*>(#marker))), implementations.collect())
    } else {
        let constants = service.methods.iter().map(|method| constant(service, method));
        (None, quote!(#allow impl #ident { #(#constants)* }))
    };

    quote! {
        #docs
        #deprecated
        #allow
        #[derive(Debug, Clone, Copy)]
        #visibility struct #ident #fields;

        #implementations
    }
}

/// Returns the path of a method's constant, such as `StorageMethods::READ`.
pub(super) fn path(service: &Service, method: &Method) -> TokenStream {
    let owner = owner(service, method);
    let constant = method.const_ident();
    quote!(#owner::#constant)
}

/// Returns the type that defines a method's constant. Type parameters that the method does not use are set to
/// `()`.
fn owner(service: &Service, method: &Method) -> TokenStream {
    let ident = service.methods_ident();
    let names = service.generics.names();
    if names.is_empty() {
        return quote!(#ident);
    }

    let used = &method.signature.generics;
    let types = names.iter().map(|name| if used.names().contains(name) { quote!(#name) } else { quote!(()) });
    quote!(#ident::<#(#types),*>)
}

fn constant(service: &Service, method: &Method) -> TokenStream {
    let Service { runtime, .. } = service;
    let Method { request, response, deprecated, .. } = method;
    let wire_name = service.wire_name(method);
    let docs = docs(&[format!(" `{wire_name}`, {}.", method.call_type.with_article())]);
    let ident = method.const_ident();
    let reply = if method.call_type.is_one_way() { quote!(()) } else { quote!(#response) };

    // The runtime uses one streaming call type, regardless of the number of nodes.
    let call_type =
        if method.call_type.is_streaming() { CallType::StreamingQuorumCall } else { method.call_type };
    let call_type = Ident::new(&format!("{call_type:?}"), Span::call_site());

    let custom = method.codec.as_ref();
    // A one-way method sends no reply, so its codec need not support `()`.
    let reply_codec = custom.filter(|_| !method.call_type.is_one_way());
    let has_several_arguments = method.signature.arguments.len() > 1;
    let request_codec = if has_several_arguments { arguments_codec } else { codec };
    let codecs = [request_codec(service, custom, request), codec(service, reply_codec, &reply)];

    let is_upload = method.call_type.is_upload();
    let facts = if is_upload { quote!(UploadMethod) } else { quote!(Method) };
    let has_several_repliers = matches!(
        method.call_type,
        CallType::QuorumCall | CallType::StreamingQuorumCall | CallType::QuorumUpload
    );
    let reply_order =
        has_several_repliers.then(|| quote!(.reply_order(#runtime::codegen::reply_order!(#reply))));
    // A stream can be read only once, so an upload is never resent.
    let idempotent = (method.idempotent && !is_upload).then(|| quote!(.idempotent()));
    let concurrent = method.concurrent.then(|| quote!(.concurrent()));
    let parallel = method.parallel.then(|| quote!(.parallel()));

    quote! {
        #docs
        #deprecated
        pub const #ident: #runtime::codegen::#facts<#request, #reply> =
            #runtime::codegen::#facts::with_codecs(
                #wire_name,
                #runtime::codegen::CallType::#call_type,
                #(#codecs),*
            )
                #reply_order
                #idempotent
                #concurrent
                #parallel;
    }
}

/// Generates the codec for a message. The code has the span of the message type, so that the compiler reports
/// missing traits there.
fn codec(service: &Service, custom: Option<&TokenStream>, message: &TokenStream) -> TokenStream {
    let Service { runtime, codec, .. } = service;
    let codec = match codec {
        Codec::Prost => quote!(prost),
        Codec::Postcard => quote!(postcard),
    };

    let place = place(message);
    if let Some(custom) = custom {
        return quote_spanned!(place=> #runtime::codegen::custom::<#custom, #message>());
    }
    quote_spanned!(place=> #runtime::codegen::#codec::<#message>())
}

/// Generates the codec for the argument tuple of a method with several arguments.
fn arguments_codec(service: &Service, custom: Option<&TokenStream>, tuple: &TokenStream) -> TokenStream {
    let runtime = &service.runtime;
    let place = place(tuple);
    match (custom, service.codec) {
        (Some(custom), _) => {
            quote_spanned!(place=> #runtime::codegen::custom_arguments::<#custom, #tuple, _>())
        }
        (None, Codec::Prost) => quote_spanned!(place=> #runtime::codegen::prost_arguments::<#tuple, _>()),
        (None, Codec::Postcard) => codec(service, None, tuple),
    }
}

/// Returns a span that points to where the user wrote the type.
fn place(ty: &TokenStream) -> Span {
    let first = ty.clone().into_iter().next();
    first.map_or_else(Span::call_site, |first| first.span()).resolved_at(Span::mixed_site())
}
