//! Generates a mock node for unit tests of protocols. The mock has one field per method, through which a test
//! sets the replies.

use proc_macro2::{Punct, Spacing, TokenStream};
use quote::quote;

use super::bindings::Bindings;
use super::names::Names;
use super::{Options, allow_lints, docs, handler, methods, server};
use crate::model::{CallType, Method, Service};

/// Generates the mock's items, all of which are gated on `#[cfg(condition)]`.
pub(super) fn items(service: &Service, options: Options, condition: &TokenStream) -> TokenStream {
    let structure = structure(service, condition);

    let generics = service.generics.list();
    let mock = mock_type(service);
    let mut bindings = Bindings::without_messages(service);
    let registry = bindings.variable("methods");
    let register = |Method { ident, .. }: &Method| quote!(self.#ident.register(#registry););
    let registration = server::registration(service, &quote!(#generics), &mock, &registry, register);
    let registration = bindings.enclose(&registration);

    let implementation = options.server.then(|| implementation(service, condition));
    quote!(#structure #[cfg(#condition)] #registration #implementation)
}

/// Returns the mock's type, followed by its `where` clause.
fn mock_type(service: &Service) -> TokenStream {
    let ident = service.mock_ident();
    let generics = service.generics.list();
    let where_clause = service.generics.where_clause();
    quote!(#ident #generics #where_clause)
}

fn structure(service: &Service, condition: &TokenStream) -> TokenStream {
    let Service { visibility, deprecated, runtime, .. } = service;
    let ident = service.mock_ident();
    let docs = docs(&[
        format!(" A fake `{}` node whose responses are set by the test.", service.full_name()),
        String::new(),
        format!(" `{ident}::nodes(3)` starts three of them on an in-memory network."),
    ]);
    let allow = allow_lints(service);

    let fields = service.methods.iter().map(|method| field(service, method));
    let generics = service.generics.list();
    let mock = mock_type(service);
    let marker_name = Names::new(service).prefixed("types");
    let marker_field = service.generics.marker().map(|marker| quote!(#marker_name: #marker,));
    let marker = marker_field.as_ref().map(|_| quote!(#marker_name: ::core::marker::PhantomData,));

    // Deriving `Clone` would require every type parameter to be `Clone`, so generic mocks implement it by
    // hand.
    let derived = if generics.is_none() { quote!(Clone, Debug) } else { quote!(Debug) };
    let clone = generics.as_ref().map(|_| {
        let names = service.methods.iter().map(|method| &method.ident);
        quote! {
            #[cfg(#condition)]
            #allow
            impl #generics ::core::clone::Clone for #mock {
                fn clone(&self) -> Self {
                    Self { #(#names: ::core::clone::Clone::clone(&self.#names),)* #marker }
                }
            }
        }
    });

    let new = service.methods.iter().map(|method| {
        let ident = &method.ident;
        let fake = fake(method.call_type);
        let constant = methods::path(service, method);
        let request = recorded(method);
        let new = if method.call_type.is_upload() { quote!(of_upload) } else { quote!(with_printer) };
        let printer = quote!(#runtime::codegen::Show::<#request>::NEW.printer());
        quote!(#ident: #runtime::codegen::#fake::#new(&#constant, #printer))
    });

    let constructor = constructor(service);
    quote! {
        #[cfg(#condition)]
        #docs
        #deprecated
        #allow
        #[derive(#derived)]
        #visibility struct #mock {
            #(#fields,)*
            #marker_field
        }

        #clone

        #[cfg(#condition)]
        #constructor

        #[cfg(#condition)]
        #allow
        impl #generics ::core::default::Default for #mock {
            fn default() -> Self {
                Self { #(#new,)* #marker }
            }
        }
    }
}

/// Generates the function that starts mock nodes.
fn constructor(service: &Service) -> TokenStream {
    let runtime = &service.runtime;
    let allow = allow_lints(service);
    let generics = service.generics.list();
    let mock = mock_type(service);

    let mut bindings = Bindings::without_messages(service);
    let size = bindings.variable("size");
    bindings.enclose(&quote! {
        #allow
        impl #generics #mock {
            /// Starts `size` fake nodes with ids from 1 to `size`. All methods return `UNIMPLEMENTED` until the test sets an answer.
            ///
            /// # Panics
            ///
            /// If there is no Tokio runtime, or if `size` is 0.
            pub fn nodes(#size: u32) -> #runtime::codegen::MockNodes<Self> {
                #runtime::codegen::MockNodes::new(#size)
            }
        }
    })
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

/// Returns the type that the mock records for each call.
fn recorded(method: &Method) -> TokenStream {
    let request = &method.request;
    if method.call_type.is_upload() { quote!(::std::vec::Vec<#request>) } else { request.clone() }
}

/// Returns the runtime type that mocks methods of this call type.
fn fake(call_type: CallType) -> TokenStream {
    match call_type {
        CallType::Rpc | CallType::QuorumCall | CallType::Upload | CallType::QuorumUpload => {
            quote!(MockMethod)
        }
        CallType::Unicast | CallType::Multicast => quote!(MockOneWay),
        CallType::StreamingQuorumCall | CallType::StreamingRpc => quote!(MockStream),
    }
}

/// Implements the service trait for the mock, so that it can stand in for a real implementation.
fn implementation(service: &Service, condition: &TokenStream) -> TokenStream {
    let ident = &service.ident;
    let mock = service.mock_ident();
    let allow = allow_lints(service);

    let Service { generics, supertraits, .. } = service;
    let apostrophe = Punct::new('\'', Spacing::Joint);
    let lifetime = Names::new(service).prefixed("mock");
    // `for<..>` stops the compiler from checking the bound right away. A mock that does not implement a
    // supertrait then still compiles; it just does not implement the service trait.
    let mut generics = generics.clone();
    generics
        .predicates
        .extend(supertraits.iter().map(|bound| quote!(for<#apostrophe #lifetime> Self: #bound)));
    let list = generics.list();
    let where_clause = generics.where_clause();

    let mut bindings = Bindings::new(service);
    let forward = |method| forward(service, method, &mut bindings);
    let methods: TokenStream = service.methods.iter().map(forward).collect();
    let implementation = bindings.enclose(&quote! {
        #allow
        impl #list #ident #list for #mock #list #where_clause {
            #methods
        }
    });
    quote!(#[cfg(#condition)] #implementation)
}

/// Generates a trait method that delegates to the mock's field of the same name.
fn forward(service: &Service, method: &Method, bindings: &mut Bindings) -> TokenStream {
    let runtime = &service.runtime;
    let ident = &method.ident;
    let signature = &bindings.signature(method);
    let head = handler::head(service, method, signature, bindings);
    let request = signature.request();

    let context = handler::context(bindings);
    let context =
        if signature.has_context { quote!(#context) } else { quote!(&#runtime::codegen::TestContext::new()) };
    let updates = handler::updates(method, bindings).map(|updates| quote!(, #updates));
    let handle = if method.call_type.is_upload() { quote!(handle_upload) } else { quote!(handle) };

    let call = quote!(self.#ident.#handle(#context, #request #updates));
    match handler::conversion(service, method, signature) {
        Some(conversion) => quote!(#head { async move { #conversion::from_mock(#call.await) } }),
        None if signature.has_context => quote!(#head { #call }),
        None => quote!(#head { async move { #call.await } }),
    }
}
