//! The attribute macro of `gorums`, which re-exports it as `gorums::service`.
//!
//! It parses a trait into the model of `gorums-gen`. From there on, everything is the same as for a `.proto` file: the
//! checks, the emitter and the code.

mod arguments;
mod attributes;
mod builtin;
mod conditions;
mod errors;
mod generics;
mod parse;
mod signature;
mod type_check;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use gorums_gen::emit::{self, Options};
use gorums_gen::model::{Declaration, Service};
use gorums_gen::validate;
use proc_macro2::TokenStream;
use quote::quote;

use self::errors::Errors;
use self::parse::Parsed;

/// `gorums::service` re-exports this macro, and describes it.
#[proc_macro_attribute]
pub fn service(arguments: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let testing = cfg!(feature = "testing");
    expand(arguments.into(), item.into(), testing).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// The generated code, or all errors. `testing` says whether the runtime was built with the feature for mocks.
fn expand(arguments: TokenStream, item: TokenStream, testing: bool) -> syn::Result<TokenStream> {
    if let Some(services) = conditions::split(&arguments, &item)? {
        return Ok(services);
    }
    let Parsed { mut service, declaration, codecs, type_checks, builtin } = parse::service(arguments, item)?;
    let no_mock = if testing { None } else { service.mock.take().as_ref().map(needs_testing) };
    let options = Options::default();
    let types = message_names(&service, &declaration);
    let mistakes = validate::package(std::slice::from_ref(&service), &types, options);
    let mut errors = Errors::default();
    for mistake in mistakes {
        errors.push(syn::Error::new(mistake.span, mistake.message()));
    }
    let mut code = emit::declared_service(&service, options, &codecs, &declaration);
    code.extend(type_checks);
    let mut code = builtin.apply(&service, errors.or(code)?)?;
    code.extend(no_mock);
    Ok(code)
}

/// An error in place of a mock, where the mock would be compiled.
fn needs_testing(condition: &TokenStream) -> TokenStream {
    let help = "`mock` needs the feature `testing` of the crate `gorums`: add it to the [dev-dependencies] in Cargo.toml, as \
                `gorums = { version = \"..\", features = [\"testing\"] }`";
    quote!(#[cfg(#condition)] ::core::compile_error!(#help);)
}

/// The messages that are named without a path: they share the module with the generated items.
fn message_names(service: &Service, declaration: &Declaration) -> BTreeMap<String, String> {
    let types = service.methods.iter().flat_map(|method| [&method.request, &method.response]);
    let arguments = declaration.signatures.values().flat_map(|signature| &signature.arguments);
    let names = types.chain(arguments.map(|(_, ty)| ty)).map(ToString::to_string);
    let described = names.map(|name| (name.clone(), format!("the message type `{name}`")));
    described.collect()
}
