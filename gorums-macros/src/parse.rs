//! Reads a trait into the model.

use gorums_gen::emit::Codecs;
use gorums_gen::model::{self, Declaration, Generics, Method, Service};
use heck::ToUpperCamelCase;
use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::{ItemTrait, TraitItem, TraitItemFn};

use crate::arguments::{Arguments, is_proto_name};
use crate::attributes;
use crate::builtin::Builtin;
use crate::errors::Errors;
use crate::generics;
use crate::signature::{Output, Signature};
use crate::type_check;

/// A service, and code that checks the types that the user wrote.
pub(crate) struct Parsed {
    pub(crate) service: Service,
    pub(crate) declaration: Declaration,
    pub(crate) codecs: Codecs,
    pub(crate) type_checks: TokenStream,
    pub(crate) builtin: Builtin,
}

pub(crate) fn service(arguments: TokenStream, item: TokenStream) -> syn::Result<Parsed> {
    let mut errors = Errors::default();
    let arguments = Arguments::parse(arguments, &mut errors);
    let mut item: ItemTrait = match syn::parse2(item) {
        Ok(item) => item,
        Err(error) => return errors.and(error),
    };
    let builtin = Builtin::take(&mut item);
    plain_trait(&item, &mut errors);
    let mut declaration = generics::declaration(&item, &mut errors);
    let common = attributes::of_service(&item.attrs, &mut errors);
    let mut methods = Vec::new();
    let mut codecs = Vec::new();
    let mut signatures = Vec::new();
    for item in &item.items {
        match item {
            TraitItem::Fn(function) => {
                let attributes = attributes::of_method(&function.attrs, &mut errors);
                let is_parallel = attributes.parallel;
                if let Some((method, signature, codec)) =
                    method(function, attributes, &arguments, &mut errors)
                {
                    declaration.parallel.extend(is_parallel.then(|| method.proto_name.clone()));
                    let declared =
                        declared(function, &method, &signature, codec.as_ref(), &declaration.generics);
                    declaration.signatures.insert(method.proto_name.clone(), declared);
                    methods.push(method);
                    codecs.push(codec);
                    signatures.push(signature);
                }
            }
            other => errors.at(other, "a service has only methods; move this out of the trait"),
        }
    }
    let name = wire_name(&item.ident, &mut errors);
    let type_checks = type_check::all(&arguments.runtime, &declaration.generics, &signatures);
    let service = Service {
        proto_name: name.clone(),
        package: arguments.package,
        docs: common.docs,
        deprecated: common.deprecated,
        visibility: item.vis.to_token_stream(),
        runtime: arguments.runtime,
        codec: arguments.codec.builtin().unwrap_or_default(),
        mock: arguments.mock,
        place: name,
        methods,
        ident: item.ident,
    };
    let codecs = service.methods.iter().zip(codecs);
    let codecs = codecs.filter_map(|(method, codec)| Some((service.wire_name(method), codec?))).collect();
    errors.or(Parsed { service, declaration, codecs, type_checks, builtin })
}

/// Rejects what a trait may have and a service may not.
fn plain_trait(item: &ItemTrait, errors: &mut Errors) {
    if let Some(token) = &item.unsafety {
        errors.at(token, "a service is not unsafe; remove this");
    }
    if let Some(token) = &item.auto_token {
        errors.at(token, "a service is no auto trait; remove this");
    }
}

/// Also returns the type of the method's codec, unless that is the built-in codec of the service.
fn method(
    function: &TraitItemFn,
    attributes: attributes::OfMethod,
    service: &Arguments,
    errors: &mut Errors,
) -> Option<(Method, Signature, Option<TokenStream>)> {
    let codec = attributes.codec.as_ref().unwrap_or(&service.codec);
    let is_custom = codec.builtin() != Some(service.codec.builtin().unwrap_or_default());
    let signature = Signature::parse(function, attributes.call_type, codec, errors)?;
    let ident = function.sig.ident.clone();
    let written_name = ident.to_string();
    let proto_name = attributes.name.unwrap_or_else(|| {
        let name = ident.unraw().to_string();
        let camel = name.to_upper_camel_case();
        // `_1` has no letters to put in upper case.
        if is_proto_name(&camel) || !is_proto_name(&name) { camel } else { name }
    });
    if !is_proto_name(&proto_name) {
        errors.at(&ident, "protobuf does not allow this name; choose another with `name = \"..\"`");
    }
    let method = Method {
        place: written_name.clone(),
        rename_help: format!("rename it; to keep its name on the wire, add `name = \"{proto_name}\"`"),
        written_name,
        proto_name,
        call_type: attributes.call_type,
        idempotent: attributes.idempotent,
        concurrent: attributes.concurrent,
        docs: attributes.common.docs,
        deprecated: attributes.common.deprecated,
        request: signature.request.clone(),
        response: signature.response.to_token_stream(),
        ident,
    };
    Some((method, signature, is_custom.then(|| codec.to_type(&service.runtime))))
}

/// The signature of a method in the model.
fn declared(
    function: &TraitItemFn,
    method: &Method,
    signature: &Signature,
    codec: Option<&TokenStream>,
    generics: &Generics,
) -> model::Signature {
    let Method { request, response, .. } = method;
    let mut declared = model::Signature::plain(method);
    declared.has_context = signature.context.is_some();
    declared.arguments =
        signature.arguments.iter().map(|(name, ty)| (name.clone(), ty.to_token_stream())).collect();
    if let Output::Own(output) = &signature.output {
        declared.output = Some(output.to_token_stream());
    }
    declared.default = function
        .default
        .as_ref()
        .map(|block| (function.sig.inputs.to_token_stream(), block.to_token_stream()));
    declared.generics = generics::needed_by(&quote!(#request, #response, #codec), generics);
    declared
}

/// The name of the service on the wire.
fn wire_name(ident: &syn::Ident, errors: &mut Errors) -> String {
    let name = ident.unraw().to_string();
    if !is_proto_name(&name) {
        errors.at(ident, "protobuf does not allow this name for a service; rename it");
    }
    name
}
