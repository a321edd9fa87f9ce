//! Generates the server side: the service trait, and the adapter that registers an implementation with the
//! runtime.

use proc_macro2::{Ident, TokenStream};
use quote::quote;

use super::bindings::Bindings;
use super::names::Names;
use super::{allow_lints, docs, docs_or, handler, methods};
use crate::model::{CallType, Method, Service};

pub(super) fn items(service: &Service) -> TokenStream {
    let service_trait = service_trait(service);
    let inner = implementation(service);
    let adapter = server(service, &inner);
    let (bounded, served) = server_type(service, &inner);
    let where_clause = service.generics.where_clause();

    let mut bindings = Bindings::new(service);
    let registry = bindings.variable("methods");
    let register = |method: &Method| register(service, method, &inner, &registry, &mut bindings);
    let registration = registration(service, &bounded, &quote!(#served #where_clause), &registry, register);
    let registration = bindings.enclose(&registration);

    quote!(#service_trait #adapter #registration)
}

fn service_trait(service: &Service) -> TokenStream {
    let Service { ident, visibility, deprecated, generics, supertraits, .. } = service;
    let docs = docs_or(
        &service.docs,
        &format!(" The `{}` service. Implement this trait to serve it.", service.full_name()),
    );
    let allow = allow_lints(service);

    let parameters = generics.parameters.iter().map(|(name, default)| {
        default.as_ref().map_or_else(|| quote!(#name), |default| quote!(#name = #default))
    });
    let parameters = generics.list().map(|_| quote!(<#(#parameters),*>));
    let where_clause = generics.where_clause();
    let methods = service.methods.iter().map(|method| handler::declaration(service, method));

    quote! {
        #docs
        #deprecated
        #allow
        #visibility trait #ident #parameters:
            ::core::marker::Send + ::core::marker::Sync + 'static #(+ #supertraits)* #where_clause
        {
            #(#methods)*
        }
    }
}

/// Returns the name of the type parameter for the implementation. Next to a generic service's own parameters,
/// `T` would be confusing.
fn implementation(service: &Service) -> Ident {
    let names = Names::new(service);
    if service.generics.parameters.is_empty() {
        names.t_or_prefixed("Service")
    } else {
        names.prefixed("Service")
    }
}

/// Returns the generics for the server's `impl` blocks, and the server's type: `<T: Storage>` and
/// `StorageServer<T>`. `inner` is the type parameter for the implementation.
fn server_type(service: &Service, inner: &Ident) -> (TokenStream, TokenStream) {
    let ident = &service.ident;
    let server = service.server_ident();
    let names = service.generics.names();
    let list = service.generics.list();
    (quote!(<#inner: #ident #list #(, #names)*>), quote!(#server<#inner #(, #names)*>))
}

fn server(service: &Service, inner: &Ident) -> TokenStream {
    let Service { ident, visibility, deprecated, .. } = service;
    let docs = docs(&[format!(" Serves a [`{ident}`]: pass it to `Server::builder().add_service(..)`.")]);
    let allow = allow_lints(service);
    let name = service.server_ident().to_string();

    let names = service.generics.names();
    let unbounded = quote!(<#inner #(, #names)*>);
    let (bounded, server) = server_type(service, inner);
    let where_clause = service.generics.where_clause();
    let field = service.generics.marker().map(|marker| quote!(types: #marker,));
    let marker = field.as_ref().map(|_| quote!(, types: ::core::marker::PhantomData));

    let mut bindings = Bindings::without_messages(service);
    let owned = bindings.variable("service");
    let shared = bindings.variable("inner");
    let formatter = bindings.variable("f");
    let inner_field = if shared == "inner" { quote!(#shared) } else { quote!(inner: #shared) };

    let implementations = bindings.enclose(&quote! {
        #allow
        impl #bounded #server #where_clause {
            /// Serves this implementation.
            #[must_use]
            pub fn new(#owned: #inner) -> Self {
                Self::from_arc(::std::sync::Arc::new(#owned))
            }

            /// Serves a shared implementation.
            #[must_use]
            pub fn from_arc(#shared: ::std::sync::Arc<#inner>) -> Self {
                Self { #inner_field #marker }
            }
        }

        #allow
        impl #unbounded ::core::clone::Clone for #server {
            fn clone(&self) -> Self {
                Self { inner: ::std::sync::Arc::clone(&self.inner) #marker }
            }
        }

        #allow
        impl #unbounded ::core::fmt::Debug for #server {
            fn fmt(&self, #formatter: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                #formatter.debug_struct(#name).finish_non_exhaustive()
            }
        }
    });

    quote! {
        #docs
        #deprecated
        #allow
        #visibility struct #server {
            inner: ::std::sync::Arc<#inner>,
            #field
        }

        #implementations
    }
}

/// Generates the `Service` impl for `served`, using `register` to generate the code that registers each
/// method with `registry`. `served` may end in a `where` clause.
pub(super) fn registration(
    service: &Service,
    generics: &TokenStream,
    served: &TokenStream,
    registry: &Ident,
    register: impl FnMut(&Method) -> TokenStream,
) -> TokenStream {
    let Service { runtime, .. } = service;
    let allow = allow_lints(service);
    let name = service.full_name();
    let parameter = if service.methods.is_empty() { quote!(_) } else { quote!(#registry) };
    let methods = service.methods.iter().map(register);

    quote! {
        #allow
        impl #generics #runtime::codegen::Service for #served {
            const NAME: &'static str = #name;

            fn register(self, #parameter: &mut #runtime::codegen::Methods) {
                #(#methods)*
            }
        }
    }
}

/// Generates the code that registers a method.
///
/// The handler is called by its path, because a method call such as `inner.clone(..)` could resolve to
/// another method.
fn register(
    service: &Service,
    method: &Method,
    inner: &Ident,
    registry: &Ident,
    bindings: &mut Bindings,
) -> TokenStream {
    let constant = methods::path(service, method);
    let function = match method.call_type {
        CallType::Unicast | CallType::Multicast => quote!(one_way),
        CallType::StreamingQuorumCall | CallType::StreamingRpc => quote!(streaming),
        CallType::Rpc | CallType::QuorumCall => quote!(two_way),
        CallType::Upload | CallType::QuorumUpload => quote!(upload),
    };

    let ident = &service.ident;
    let list = service.generics.list();
    let mut inner = quote!(#inner);
    // Qualify the call with the trait, because a supertrait may have a method of the same name.
    if list.is_some() || !service.supertraits.is_empty() {
        inner = quote!(<#inner as #ident #list>);
    }

    let signature = bindings.signature(method);
    let closure = handler::closure(service, method, &signature, &inner, bindings);
    let runtime = &service.runtime;
    let printers =
        (!method.call_type.is_upload()).then(|| quote!(#runtime::codegen::register_printers!(#constant);));
    quote!(#registry.#function(&#constant, &self.inner, #closure,); #printers)
}
