//! The constants: each method's name on the wire, its types and its call type.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};

use super::{Codecs, allow_lints, docs};
use crate::model::{Codec, Method, Service};

pub(super) fn items(service: &Service, codecs: &Codecs) -> TokenStream {
    let Service { visibility, deprecated, .. } = service;
    let docs = docs(&[format!(
        " The methods of `{}`: their names on the wire and call types.",
        service.full_name()
    )]);
    let allow = allow_lints(service);
    let ident = service.methods_ident();
    let constants = service.methods.iter().map(|method| constant(service, method, codecs));
    quote! {
        #docs
        #deprecated
        #allow
        #[derive(Debug, Clone, Copy)]
        #visibility struct #ident;

        #allow
        impl #ident {
            #(#constants)*
        }
    }
}

fn constant(service: &Service, method: &Method, codecs: &Codecs) -> TokenStream {
    let Service { runtime, .. } = service;
    let Method { request, response, deprecated, .. } = method;
    let wire_name = service.wire_name(method);
    let docs = docs(&[format!(" `{wire_name}`, {}.", method.call_type.with_article())]);
    let ident = method.const_ident();
    let reply = if method.call_type.is_one_way() { quote!(()) } else { quote!(#response) };
    let call_type = Ident::new(&format!("{:?}", method.call_type), Span::call_site());
    let custom = codecs.get(&wire_name);
    // A one-way method sends no reply, so its codec need not support `()`.
    let reply_codec = custom.filter(|_| !method.call_type.is_one_way());
    let codecs = [codec(service, custom, request), codec(service, reply_codec, &reply)];
    let is_upload = method.call_type.is_upload();
    let facts = if is_upload { quote!(UploadMethod) } else { quote!(Method) };
    // A stream can be read only once, so an upload is never sent again.
    let idempotent = (method.idempotent && !is_upload).then(|| quote!(.idempotent()));
    let concurrent = method.concurrent.then(|| quote!(.concurrent()));
    quote! {
        #docs
        #deprecated
        pub const #ident: #runtime::codegen::#facts<#request, #reply> =
            #runtime::codegen::#facts::with_codecs(
                #wire_name,
                #runtime::codegen::CallType::#call_type,
                #(#codecs),*
            )
                #idempotent
                #concurrent;
    }
}

/// The codec of a message, at the place of its type, where the compiler then says what is missing of it.
fn codec(service: &Service, custom: Option<&TokenStream>, message: &TokenStream) -> TokenStream {
    let Service { runtime, codec, .. } = service;
    let codec = match codec {
        Codec::Prost => quote!(prost),
        Codec::Postcard => quote!(postcard),
    };
    let place = message.clone().into_iter().next().map_or_else(Span::call_site, |first| first.span());
    let place = place.resolved_at(Span::mixed_site());
    if let Some(custom) = custom {
        return quote_spanned!(place=> #runtime::codegen::custom::<#custom, #message>());
    }
    quote_spanned!(place=> #runtime::codegen::#codec::<#message>())
}
