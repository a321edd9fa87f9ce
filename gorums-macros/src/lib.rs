//! The `gorums` attribute macro, re-exported as `gorums::service`.
//!
//! It parses a trait into the `gorums-gen` model. The checks, the emitter and the generated code are the same
//! as for a `.proto` file.

mod arguments;
mod attributes;
mod builtin;
mod conditions;
mod default_body;
mod errors;
mod generics;
mod parse;
mod recovery;
mod signature;
mod syntax;
mod type_check;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use gorums_gen::emit::{self, Options};
use gorums_gen::model::Service;
use gorums_gen::validate;
use proc_macro2::TokenStream;
use quote::quote;

use self::errors::Errors;
use self::parse::Parsed;
use self::recovery::Outline;

/// See the `gorums::service` re-export for documentation.
#[proc_macro_attribute]
pub fn service(arguments: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let mut errors = Errors::default();
    let code = expand(arguments.into(), item.into(), cfg!(feature = "testing"), &mut errors);
    let errors = errors.emit();
    quote!(#errors #code).into()
}

/// Generates as much of the service as its errors allow, to avoid follow-on errors in the code that uses it.
///
/// `testing` is whether the runtime was built with the `testing` feature, which mocks require.
fn expand(
    arguments: TokenStream,
    item: TokenStream,
    testing: bool,
    errors: &mut Errors,
) -> Option<TokenStream> {
    let item = syntax::parse_trait(item, errors)?;
    if let Some(services) = errors.keep(conditions::split(&arguments, &item))? {
        return Some(services);
    }

    let Parsed { mut service, type_checks, builtin } = parse::service(arguments, item, errors)?;
    let no_mock = if testing { None } else { service.mock.take().as_ref().map(needs_testing) };

    let options = Options::default();
    let types = message_names(&service);
    let mistakes = |service: &Service| validate::package(std::slice::from_ref(service), &types, options);
    // A misspelled call type can cause a name clash, so report clashes only if there are no other errors.
    if errors.all().is_empty() {
        for mistake in mistakes(&service) {
            errors.push(syn::Error::new(mistake.span, mistake.message()));
        }
    }

    // Remove or replace the methods whose names clash, so that the rest of the service still compiles.
    recovery::remove_ambiguous_methods(&mut service);
    let unknown = recovery::unknown_type(&service.ident);
    for mistake in mistakes(&service) {
        // If the service's own name clashes, nothing can be generated.
        let method = service.methods.iter_mut().find(|method| method.place == mistake.place)?;
        recovery::make_placeholder(method, &Outline::of_model(method), &unknown);
    }

    let mut code = emit::service(&service, options);
    code.extend(type_checks);
    let mut code = errors.keep(builtin.apply(&service, code))?;
    code.extend(no_mock);
    code.extend(recovery::module_with_errors(&service.ident, &errors.emit()));
    Some(code)
}

/// Generates a compile error to replace the mock, under the same `cfg` condition.
fn needs_testing(condition: &TokenStream) -> TokenStream {
    let help = "`mock` requires the `testing` feature of `gorums`: add \
                `gorums = { version = \"..\", features = [\"testing\"] }` to [dev-dependencies] in \
                Cargo.toml";
    quote!(#[cfg(#condition)] ::core::compile_error!(#help);)
}

/// Maps each message type to its description in diagnostics. Types written without a path can clash with
/// generated items.
fn message_names(service: &Service) -> BTreeMap<String, String> {
    let types = service.methods.iter().flat_map(|method| [&method.request, &method.response]);
    let arguments = service.methods.iter().flat_map(|method| &method.signature.arguments);
    let names = types.chain(arguments.map(|(_, ty)| ty)).map(ToString::to_string);
    let described = names.map(|name| (name.clone(), format!("the message type `{name}`")));
    described.collect()
}
