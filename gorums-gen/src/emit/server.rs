//! Generates the server side: the service trait, and the adapter that registers an implementation with the
//! runtime.

use proc_macro2::TokenStream;
use quote::quote;

use super::bindings::Bindings;
use super::{allow_lints, docs, docs_or, handler, methods};
use crate::model::{CallType, Declaration, Method, Service, Signature};

pub(super) fn items(service: &Service, declaration: &Declaration) -> TokenStream {
    let service_trait = service_trait(service, declaration);
    let adapter = server(service, declaration);
    let (bounded, served) = server_type(service, declaration);
    let where_clause = declaration.generics.where_clause();

    let bindings = Bindings::new(service, declaration);
    let register = |method: &Method| register(service, declaration, method, &bindings.signature(method));
    let registration = registration(service, &bounded, &quote!(#served #where_clause), register);
    let registration = bindings.enclose(registration);

    quote!(#service_trait #adapter #registration)
}

fn service_trait(service: &Service, declaration: &Declaration) -> TokenStream {
    let Service { ident, visibility, deprecated, .. } = service;
    let Declaration { generics, supertraits, .. } = declaration;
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
    let methods = service
        .methods
        .iter()
        .map(|method| handler::declaration(service, method, &declaration.signature(method)));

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

/// Returns the name of the type parameter for the implementation. A generic service may already use `T`.
fn implementation(declaration: &Declaration) -> TokenStream {
    if declaration.generics.parameters.is_empty() { quote!(T) } else { quote!(__Service) }
}

/// Returns the generics for the server's `impl` blocks, and the server's type: `<T: Storage>` and
/// `StorageServer<T>`.
fn server_type(service: &Service, declaration: &Declaration) -> (TokenStream, TokenStream) {
    let ident = &service.ident;
    let server = service.server_ident();
    let inner = implementation(declaration);
    let names = declaration.generics.names();
    let list = declaration.generics.list();
    (quote!(<#inner: #ident #list #(, #names)*>), quote!(#server<#inner #(, #names)*>))
}

fn server(service: &Service, declaration: &Declaration) -> TokenStream {
    let Service { ident, visibility, deprecated, .. } = service;
    let docs = docs(&[format!(" Serves a [`{ident}`]: pass it to `Server::builder().add_service(..)`.")]);
    let allow = allow_lints(service);
    let name = service.server_ident().to_string();

    let inner = implementation(declaration);
    let names = declaration.generics.names();
    let unbounded = quote!(<#inner #(, #names)*>);
    let (bounded, server) = server_type(service, declaration);
    let where_clause = declaration.generics.where_clause();
    let field = declaration.generics.marker().map(|marker| quote!(types: #marker,));
    let marker = field.as_ref().map(|_| quote!(, types: ::core::marker::PhantomData));

    quote! {
        #docs
        #deprecated
        #allow
        #visibility struct #server {
            inner: ::std::sync::Arc<#inner>,
            #field
        }

        #allow
        impl #bounded #server #where_clause {
            /// Serves this implementation.
            #[must_use]
            pub fn new(service: #inner) -> Self {
                Self::from_arc(::std::sync::Arc::new(service))
            }

            /// Serves a shared implementation.
            #[must_use]
            pub fn from_arc(inner: ::std::sync::Arc<#inner>) -> Self {
                Self { inner #marker }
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
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.debug_struct(#name).finish_non_exhaustive()
            }
        }
    }
}

/// Generates the `Service` impl for `served`, using `register` to generate the code that registers each
/// method. `served` may end in a `where` clause.
pub(super) fn registration(
    service: &Service,
    generics: &TokenStream,
    served: &TokenStream,
    register: impl Fn(&Method) -> TokenStream,
) -> TokenStream {
    let Service { runtime, .. } = service;
    let allow = allow_lints(service);
    let name = service.full_name();
    let parameter = if service.methods.is_empty() { quote!(_methods) } else { quote!(methods) };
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
    declaration: &Declaration,
    method: &Method,
    signature: &Signature,
) -> TokenStream {
    let constant = methods::path(service, declaration, method);
    let function = match method.call_type {
        CallType::Unicast | CallType::Multicast => quote!(one_way),
        CallType::StreamingQuorumCall | CallType::StreamingRpc => quote!(streaming),
        CallType::Rpc | CallType::QuorumCall => quote!(two_way),
        CallType::Upload | CallType::QuorumUpload => quote!(upload),
    };

    let ident = &service.ident;
    let list = declaration.generics.list();
    let mut inner = implementation(declaration);
    // Qualify the call with the trait, because a supertrait may have a method of the same name.
    if list.is_some() || !declaration.supertraits.is_empty() {
        inner = quote!(<#inner as #ident #list>);
    }

    let closure = handler::closure(service, method, signature, &inner);
    let runtime = &service.runtime;
    let printers =
        (!method.call_type.is_upload()).then(|| quote!(#runtime::codegen::register_printers!(#constant);));
    quote!(methods.#function(&#constant, &self.inner, #closure,); #printers)
}
