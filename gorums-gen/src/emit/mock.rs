//! A fake node, for unit tests of protocols: a field for each method, which is told what to answer.

use proc_macro2::TokenStream;
use quote::quote;

use super::{Options, allow_lints, docs, server};
use crate::model::{CallType, Method, Service};

/// All of it is compiled only if this condition holds.
pub(super) fn items(service: &Service, options: Options, condition: &TokenStream) -> TokenStream {
    let structure = structure(service, condition);
    let ident = service.mock_ident();
    let register = |Method { ident, .. }: &Method| quote!(self.#ident.register(methods););
    let registration = server::registration(service, &quote!(), &quote!(#ident), register);
    let implementation = options.server.then(|| implementation(service, condition));
    quote!(#structure #[cfg(#condition)] #registration #implementation)
}

fn structure(service: &Service, condition: &TokenStream) -> TokenStream {
    let Service { visibility, deprecated, runtime, .. } = service;
    let ident = service.mock_ident();
    let docs = docs(&[
        format!(
            " A fake node of `{}`, for tests. The test decides what each method answers.",
            service.full_name()
        ),
        String::new(),
        format!(" `{ident}::nodes(3)` starts three of them on an in-memory network."),
    ]);
    let allow = allow_lints(service);
    let fields = service.methods.iter().map(|method| field(service, method));
    let methods = service.methods_ident();
    let new = service.methods.iter().map(|method| {
        let (ident, fake, constant) = (&method.ident, fake(method.call_type), method.const_ident());
        let request = recorded(method);
        let new = if method.call_type.is_upload() { quote!(of_upload) } else { quote!(with_printer) };
        let printer = quote!(#runtime::codegen::Show::<#request>::NEW.printer());
        quote!(#ident: #runtime::codegen::#fake::#new(&#methods::#constant, #printer))
    });
    quote! {
        #[cfg(#condition)]
        #docs
        #deprecated
        #allow
        #[derive(Clone, Debug)]
        #visibility struct #ident {
            #(#fields,)*
        }

        #[cfg(#condition)]
        #allow
        impl #ident {
            /// Starts `size` fake nodes with the ids 1, 2, .. All methods return `UNIMPLEMENTED` until the test sets an answer.
            ///
            /// # Panics
            ///
            /// If there is no Tokio runtime, or if `size` is 0.
            pub fn nodes(size: u32) -> #runtime::codegen::MockNodes<Self> {
                #runtime::codegen::MockNodes::new(size)
            }
        }

        #[cfg(#condition)]
        #allow
        impl ::core::default::Default for #ident {
            fn default() -> Self {
                Self { #(#new,)* }
            }
        }
    }
}

fn field(service: &Service, method: &Method) -> TokenStream {
    let Service { runtime, .. } = service;
    let Method { ident, response, deprecated, .. } = method;
    let request = recorded(method);
    let docs =
        docs(&[format!(" Fakes `{}`, {}.", service.wire_name(method), method.call_type.with_article())]);
    let fake = fake(method.call_type);
    let reply = (!method.call_type.is_one_way()).then(|| quote!(, #response));
    quote! {
        #docs
        #deprecated
        pub #ident: #runtime::codegen::#fake<#request #reply>
    }
}

/// What the mock records of one call.
fn recorded(method: &Method) -> TokenStream {
    let request = &method.request;
    if method.call_type.is_upload() { quote!(::std::vec::Vec<#request>) } else { request.clone() }
}

/// What fakes methods of a call type.
fn fake(call_type: CallType) -> TokenStream {
    match call_type {
        CallType::Rpc | CallType::QuorumCall | CallType::Upload | CallType::QuorumUpload => {
            quote!(MockMethod)
        }
        CallType::Unicast | CallType::Multicast => quote!(MockOneWay),
        CallType::StreamingQuorumCall => quote!(MockStream),
    }
}

/// The mock as what a server implements, for code that takes that.
fn implementation(service: &Service, condition: &TokenStream) -> TokenStream {
    let (ident, mock) = (&service.ident, service.mock_ident());
    let allow = allow_lints(service);
    let methods = service.methods.iter().map(|method| {
        let (ident, signature) = (&method.ident, server::signature(service, method));
        let updates = (method.call_type == CallType::StreamingQuorumCall).then(|| quote!(, updates));
        let handle = if method.call_type.is_upload() { quote!(handle_upload) } else { quote!(handle) };
        quote!(#signature { self.#ident.#handle(ctx, request #updates) })
    });
    quote! {
        #[cfg(#condition)]
        #allow
        impl #ident for #mock {
            #(#methods)*
        }
    }
}
