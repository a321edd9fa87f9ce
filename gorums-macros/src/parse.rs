//! Reads a trait into the model.

use gorums_gen::model::{self, Generics, Method, Service};
use heck::ToUpperCamelCase;
use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::{ItemTrait, TraitItem, TraitItemFn};

use crate::arguments::{Arguments, CodecChoice, is_proto_name};
use crate::attributes;
use crate::builtin::Builtin;
use crate::default_body::rebind_arguments;
use crate::errors::Errors;
use crate::generics;
use crate::recovery;
use crate::signature::{self, Output, Signature};
use crate::syntax;
use crate::type_check;

/// A parsed service, along with the code that checks the types the user wrote.
pub(crate) struct Parsed {
    pub(crate) service: Service,
    pub(crate) type_checks: TokenStream,
    pub(crate) builtin: Builtin,
}

/// Parses a service trait. An invalid method becomes a [placeholder](recovery::make_placeholder). Returns `None`
/// if the trait's type parameters are invalid, because any method may depend on them.
pub(crate) fn service(arguments: TokenStream, mut item: ItemTrait, errors: &mut Errors) -> Option<Parsed> {
    let unknown = recovery::unknown_type(&item.ident);
    let (mut arguments, has_valid_arguments) = errors.watch(|errors| Arguments::parse(arguments, errors));
    if !has_valid_arguments {
        // Do not fall back to the default codec, which might not support the message types and would then add
        // an error for each one.
        arguments.codec = CodecChoice::Type(unknown.clone());
    }

    let builtin = Builtin::take(&mut item);
    check_qualifiers(&item, errors);
    let ((generics, supertraits), has_valid_generics) = errors.watch(|errors| generics::parse(&item, errors));
    let common = attributes::of_service(&item.attrs, errors);

    let mut methods = Vec::new();
    let mut signatures = Vec::new();
    for item in &item.items {
        let TraitItem::Fn(function) = item else {
            errors.at(item, "a service can only contain methods; move this out of the trait");
            continue;
        };

        let ((attributes, signature), is_valid) = errors.watch(|errors| read(function, errors));
        let mut method = method(function, &attributes, errors);
        if let Some(signature) = signature.filter(|_| is_valid) {
            method.request = signature.request.clone();
            method.response = signature.response.to_token_stream();
            method.codec = custom_codec(&attributes, &arguments);
            method.signature = declared(function, &method, &signature, &generics);
            signatures.push(signature);
        } else {
            recovery::make_placeholder(&mut method, &signature::outline(&function.sig), &unknown);
        }
        methods.push(method);
    }

    let name = wire_name(&item.ident, errors);
    let type_checks = type_check::all(&arguments.runtime, &generics, &signatures);
    let service = Service {
        proto_name: name.clone(),
        package: arguments.package,
        docs: common.docs,
        deprecated: common.deprecated,
        generics,
        supertraits,
        visibility: item.vis.to_token_stream(),
        runtime: arguments.runtime,
        codec: arguments.codec.builtin().unwrap_or_default(),
        mock: arguments.mock,
        place: name,
        methods,
        ident: item.ident,
    };

    has_valid_generics.then_some(Parsed { service, type_checks, builtin })
}

/// Rejects `unsafe` and `auto`, which are valid on a trait but not on a service.
fn check_qualifiers(item: &ItemTrait, errors: &mut Errors) {
    if let Some(token) = &item.unsafety {
        errors.at(token, "a service cannot be `unsafe`; remove this");
    }
    if let Some(token) = &item.modifiers.auto_token {
        errors.at(token, "a service cannot be an auto trait; remove this");
    }
}

/// Parses a method's attributes and signature.
fn read(function: &TraitItemFn, errors: &mut Errors) -> (attributes::MethodAttributes, Option<Signature>) {
    let (attributes, are_valid) = errors.watch(|errors| attributes::of_method(&function.attrs, errors));
    // The rules for a signature depend on the call type, so the signature cannot be checked if the attributes
    // are invalid.
    if !are_valid || syntax::is_unfinished(function) {
        return (attributes, None);
    }
    let signature = Signature::parse(function, attributes.call_type, errors);
    (attributes, signature)
}

/// Builds the model of a method, leaving its message types, codec and signature empty.
fn method(function: &TraitItemFn, attributes: &attributes::MethodAttributes, errors: &mut Errors) -> Method {
    let ident = function.sig.ident.clone();
    let written_name = ident.to_string();
    let proto_name = attributes.name.clone().unwrap_or_else(|| {
        let name = ident.unraw().to_string();
        let camel = name.to_upper_camel_case();
        // Keep the original name if camel case makes it invalid, as when `_1` becomes `1`.
        if is_proto_name(&camel) || !is_proto_name(&name) { camel } else { name }
    });

    if !is_proto_name(&proto_name) {
        errors.at(&ident, "protobuf does not allow this name; choose another with `name = \"..\"`");
    }

    Method {
        place: format!("fn {written_name}"),
        rename_help: format!("rename it; to keep its wire name, add `name = \"{proto_name}\"`"),
        written_name,
        proto_name,
        call_type: attributes.call_type,
        idempotent: attributes.idempotent,
        concurrent: attributes.concurrent,
        parallel: attributes.parallel,
        codec: None,
        docs: attributes.common.docs.clone(),
        deprecated: attributes.common.deprecated.clone(),
        request: TokenStream::new(),
        response: TokenStream::new(),
        signature: model::Signature::default(),
        ident,
    }
}

/// Returns the type of a method's codec, or `None` if the method uses the service's built-in codec.
fn custom_codec(method: &attributes::MethodAttributes, service: &Arguments) -> Option<TokenStream> {
    let codec = method.codec.as_ref().unwrap_or(&service.codec);
    let is_custom = codec.builtin() != Some(service.codec.builtin().unwrap_or_default());
    is_custom.then(|| codec.to_type(&service.runtime))
}

/// Converts a parsed signature to the model's representation.
fn declared(
    function: &TraitItemFn,
    method: &Method,
    signature: &Signature,
    generics: &Generics,
) -> model::Signature {
    let Method { request, response, codec, .. } = method;
    let mut declared = model::Signature::plain(request);
    declared.has_context = signature.context.is_some();
    declared.arguments =
        signature.arguments.iter().map(|(name, ty)| (name.clone(), ty.to_token_stream())).collect();
    if let Output::Own(output) = &signature.output {
        declared.output = Some(output.to_token_stream());
    }
    declared.default = function.default.as_ref().map(|body| rebind_arguments(&function.sig, body));
    declared.generics = generics::needed_by(&quote!(#request, #response, #codec), generics);
    declared
}

/// Returns the service's wire name, and reports an error if protobuf does not allow it.
fn wire_name(ident: &syn::Ident, errors: &mut Errors) -> String {
    let name = ident.unraw().to_string();
    if !is_proto_name(&name) {
        errors.at(ident, "protobuf does not allow this name for a service; rename it");
    }
    name
}
