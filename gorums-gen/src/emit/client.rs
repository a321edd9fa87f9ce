//! Generates the client side: two traits that add the service's methods to configurations and to nodes.

use proc_macro2::{Ident, TokenStream};
use quote::quote;

use super::bindings::Bindings;
use super::names::Names;
use super::{allow_lints, docs, docs_and, has_client, methods};
use crate::model::{CallType, Method, Service, Signature, Target};

pub(super) fn items(service: &Service) -> TokenStream {
    let targets = [Target::Configuration, Target::Node];
    let called = targets.into_iter().filter(|target| has_client(service, *target));
    called.map(|target| client_trait(service, target)).collect()
}

fn client_trait(service: &Service, target: Target) -> TokenStream {
    let Service { visibility, deprecated, runtime, .. } = service;
    let docs = docs(&[format!(
        " Calls `{}` methods on {}.",
        service.full_name(),
        match target {
            Target::Configuration => "a configuration",
            Target::Node => "one node",
        }
    )]);
    let allow = allow_lints(service);
    let ident = service.client_ident(target);
    let target_trait = target_trait(service, target);

    // This type parameter tracks whether the configuration already has a quorum.
    let names = Names::new(service);
    let quorum = names.prefixed("Quorum");
    let parameter = (target == Target::Configuration).then_some(&quorum);
    let declared = parameter.map(|quorum| quote!(<#quorum = #runtime::codegen::Undecided>));
    let passed = parameter.map(|quorum| quote!(<#quorum>));

    // The trait cannot be declared inside the scope that `enclose` creates, so its method bodies are in the
    // blanket `impl`.
    let mut bindings = Bindings::new(service);
    let mut in_trait = TokenStream::new();
    let mut in_impl = TokenStream::new();
    for method in service.methods_on(target) {
        let docs = docs_and(&method.docs, &summary(service, method, target));
        let deprecated = &method.deprecated;
        let declared_head = head(service, method, &method.signature, target, &quorum);
        in_trait.extend(quote!(#docs #deprecated #declared_head;));

        let signature = bindings.signature(method);
        let head = head(service, method, &signature, target, &quorum);
        let body = body(service, method, &signature, target);
        in_impl.extend(quote!(#head { #body }));
    }

    let receiver = names.prefixed("Target");
    let implementation = bindings.enclose(&quote! {
        #allow
        impl<#receiver: #target_trait #passed + ?::core::marker::Sized, #parameter> #ident #passed for #receiver {
            #in_impl
        }
    });

    quote! {
        #docs
        #deprecated
        #allow
        #visibility trait #ident #declared: #target_trait #passed {
            #in_trait
        }

        #implementation
    }
}

/// Generates a method's body. It only describes the call; the returned runtime type performs it.
fn body(service: &Service, method: &Method, signature: &Signature, target: Target) -> TokenStream {
    let target_trait = target_trait(service, target);
    let (function, _) = runtime_call(method, target, None);
    let constant = methods::path(service, method);
    let request = signature.request();
    quote!(#target_trait::#function(self, &#constant, #request))
}

/// Generates a method's signature, without a body.
///
/// Type parameters go on the method instead of the trait, so that a caller only has to name those that the
/// method's messages use.
fn head(
    service: &Service,
    method: &Method,
    signature: &Signature,
    target: Target,
    quorum: &Ident,
) -> TokenStream {
    let runtime = &service.runtime;
    let ident = &method.ident;
    let generics = signature.generics.list();
    let where_clause = signature.generics.where_clause();
    let (_, call) = runtime_call(method, target, Some(quorum));

    let parameters = signature.arguments.iter().map(|(name, ty)| {
        if method.call_type.is_upload() {
            quote!(#name: impl #runtime::codegen::RequestStream<#ty>)
        } else {
            quote!(#name: #ty)
        }
    });
    quote!(fn #ident #generics(&self #(, #parameters)*) -> #runtime::codegen::#call #where_clause)
}

/// Returns the runtime function that describes a call, and that function's return type. Only the type
/// depends on `quorum`, the client trait's type parameter.
fn runtime_call(method: &Method, target: Target, quorum: Option<&Ident>) -> (TokenStream, TokenStream) {
    let Method { request, response, .. } = method;
    match (method.call_type, target) {
        (CallType::QuorumCall, Target::Configuration) => {
            (quote!(quorum_call), quote!(QuorumCall<#request, #response, #quorum>))
        }
        (CallType::Multicast, Target::Configuration) => (quote!(multicast), quote!(Multicast<#request>)),
        (CallType::StreamingQuorumCall | CallType::StreamingRpc, _) => {
            (quote!(streaming_call), quote!(StreamingCall<#request, #response>))
        }
        (CallType::QuorumUpload, Target::Configuration) => {
            (quote!(quorum_upload), quote!(QuorumUpload<#response, #quorum>))
        }
        (CallType::Upload | CallType::QuorumUpload, _) => (quote!(upload), quote!(Upload<#response>)),
        (CallType::Rpc | CallType::QuorumCall, _) => (quote!(rpc), quote!(Rpc<#request, #response>)),
        (CallType::Unicast | CallType::Multicast, _) => (quote!(unicast), quote!(Unicast<#request>)),
    }
}

fn target_trait(service: &Service, target: Target) -> TokenStream {
    let Service { runtime, .. } = service;
    match target {
        Target::Configuration => quote!(#runtime::codegen::QuorumTarget),
        Target::Node => quote!(#runtime::codegen::NodeTarget),
    }
}

/// Returns the generated documentation line for a client method.
fn summary(service: &Service, method: &Method, target: Target) -> String {
    let name = service.wire_name(method);
    match (method.call_type, target) {
        (CallType::QuorumCall, Target::Configuration) => {
            format!(" A quorum call: calls `{name}` on every node.")
        }
        (CallType::Multicast, Target::Configuration) => {
            format!(" A multicast: sends `{name}` to every node, one way.")
        }
        (CallType::StreamingQuorumCall, Target::Configuration) => format!(
            " A streaming quorum call: calls `{name}` on every node, each of which may reply many times."
        ),
        (CallType::StreamingQuorumCall | CallType::StreamingRpc, _) => {
            format!(" A streaming call: calls `{name}` on this node, which may reply many times.")
        }
        (CallType::QuorumUpload, Target::Configuration) => {
            format!(" A quorum upload: streams requests to `{name}` on every node.")
        }
        (CallType::Upload | CallType::QuorumUpload, _) => {
            format!(" An upload: streams requests to `{name}` on this node.")
        }
        (CallType::Rpc | CallType::QuorumCall, _) => format!(" An rpc: calls `{name}` on this node."),
        (CallType::Unicast | CallType::Multicast, _) => {
            format!(" A unicast: sends `{name}` to this node, one way.")
        }
    }
}
