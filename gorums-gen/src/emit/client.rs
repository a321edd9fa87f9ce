//! Generates the client side: two traits that add the service's methods to configurations and to nodes.

use proc_macro2::TokenStream;
use quote::quote;

use super::bindings::Bindings;
use super::{allow_lints, docs, docs_and, has_client, methods};
use crate::model::{CallType, Declaration, Method, Service, Signature, Target};

pub(super) fn items(service: &Service, declaration: &Declaration) -> TokenStream {
    let targets = [Target::Configuration, Target::Node];
    let called = targets.into_iter().filter(|target| has_client(service, *target));
    called.map(|target| client_trait(service, declaration, target)).collect()
}

fn client_trait(service: &Service, declaration: &Declaration, target: Target) -> TokenStream {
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

    // This type parameter tracks whether the configuration already has a quorum. Its name must not shadow a
    // message.
    let quorum = (target == Target::Configuration).then(|| quote!(__Quorum));
    let declared = quorum.as_ref().map(|quorum| quote!(<#quorum = #runtime::codegen::Undecided>));
    let passed = quorum.as_ref().map(|quorum| quote!(<#quorum>));

    // The trait cannot be declared inside the scope that `enclose` creates, so its method bodies move to the
    // blanket `impl`.
    let bindings = Bindings::new(service, declaration);
    let mut in_trait = TokenStream::new();
    let mut in_impl = TokenStream::new();
    for method in service.methods_on(target) {
        in_trait.extend(docs_and(&method.docs, &summary(service, method, target)));
        in_trait.extend(method.deprecated.clone());

        let definition = definition(service, declaration, method, &bindings.signature(method), target);
        if bindings.has_user_names() {
            let head = head(service, method, &declaration.signature(method), target);
            in_trait.extend(quote!(#head;));
            in_impl.extend(definition);
        } else {
            in_trait.extend(definition);
        }
    }

    // Avoid `T` if the `impl` has methods, because they may refer to a user type with that name.
    let receiver = if in_impl.is_empty() { quote!(T) } else { quote!(__Target) };
    let implementation = bindings.enclose(quote! {
        #allow
        impl<#receiver: #target_trait #passed + ?::core::marker::Sized, #quorum> #ident #passed for #receiver {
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

/// Generates a method with its body. The body only describes the call; the returned runtime type performs it.
fn definition(
    service: &Service,
    declaration: &Declaration,
    method: &Method,
    signature: &Signature,
    target: Target,
) -> TokenStream {
    let head = head(service, method, signature, target);
    let target_trait = target_trait(service, target);
    let (function, _) = runtime_call(method, target);
    let constant = methods::path(service, declaration, method);
    let request = signature.request();
    quote!(#head { #target_trait::#function(self, &#constant, #request) })
}

/// Generates a method's signature, without a body.
///
/// Type parameters go on the method instead of the trait, so that a caller only has to name those that the
/// method's messages use.
fn head(service: &Service, method: &Method, signature: &Signature, target: Target) -> TokenStream {
    let runtime = &service.runtime;
    let ident = &method.ident;
    let generics = signature.generics.list();
    let where_clause = signature.generics.where_clause();
    let (_, call) = runtime_call(method, target);

    let parameters = signature.arguments.iter().map(|(name, ty)| {
        if method.call_type.is_upload() {
            quote!(#name: impl #runtime::codegen::RequestStream<#ty>)
        } else {
            quote!(#name: #ty)
        }
    });
    quote!(fn #ident #generics(&self #(, #parameters)*) -> #runtime::codegen::#call #where_clause)
}

/// Returns the runtime function that describes a call, and that function's return type.
fn runtime_call(method: &Method, target: Target) -> (TokenStream, TokenStream) {
    let Method { request, response, .. } = method;
    match (method.call_type, target) {
        (CallType::QuorumCall, Target::Configuration) => {
            (quote!(quorum_call), quote!(QuorumCall<#request, #response, __Quorum>))
        }
        (CallType::Multicast, Target::Configuration) => (quote!(multicast), quote!(Multicast<#request>)),
        (CallType::StreamingQuorumCall | CallType::StreamingRpc, _) => {
            (quote!(streaming_call), quote!(StreamingCall<#request, #response>))
        }
        (CallType::QuorumUpload, Target::Configuration) => {
            (quote!(quorum_upload), quote!(QuorumUpload<#response, __Quorum>))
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
