//! Generates code for a validated service.
//!
//! The output uses absolute paths and no `use` declarations, so that many services and messages can share a
//! module. All behaviour lives in the runtime.

mod bindings;
mod client;
mod handler;
mod methods;
mod mock;
mod names;
mod server;

use proc_macro2::{Ident, TokenStream};
use quote::quote;

use crate::model::{Service, Target};

/// Which sides of a service are generated.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Options {
    /// Whether to generate the client.
    pub client: bool,
    /// Whether to generate the server.
    pub server: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { client: true, server: true }
    }
}

/// Generates code for a service that has passed the checks in [`validate`](crate::validate).
pub fn service(service: &Service, options: Options) -> TokenStream {
    let server = options.server.then(|| server::items(service));
    let methods = methods::items(service);
    let clients = options.client.then(|| client::items(service));
    let mock = service.mock.as_ref().map(|condition| mock::items(service, options, condition));
    quote!(#server #methods #clients #mock)
}

/// The names that a service's generated code defines in its module.
pub fn item_names(service: &Service, options: Options) -> Vec<Ident> {
    let mut names = Vec::new();
    if options.server {
        names.extend([service.ident.clone(), service.server_ident()]);
    }
    names.push(service.methods_ident());
    if options.client {
        let targets = [Target::Configuration, Target::Node];
        let called = targets.into_iter().filter(|target| has_client(service, *target));
        names.extend(called.map(|target| service.client_ident(target)));
    }
    if service.mock.is_some() {
        names.push(service.mock_ident());
    }
    names
}

/// Returns whether `target` gets a client trait, which requires at least one method.
fn has_client(service: &Service, target: Target) -> bool {
    service.methods_on(target).next().is_some()
}

/// Converts documentation lines to `#[doc]` attributes.
fn docs<L: AsRef<str>>(lines: &[L]) -> TokenStream {
    let lines = lines.iter().map(AsRef::as_ref);
    quote!(#(#[doc = #lines])*)
}

/// Emits the user's documentation, followed by a generated paragraph.
fn docs_and(written: &[String], generated: &str) -> TokenStream {
    let written_docs = docs(written);
    let gap = (!written.is_empty()).then(|| quote!(#[doc = ""]));
    quote!(#written_docs #gap #[doc = #generated])
}

/// Emits the user's documentation, or the generated line if there is none.
fn docs_or(written: &[String], generated: &str) -> TokenStream {
    if written.is_empty() { docs(&[generated]) } else { docs(written) }
}

/// Emits an `#[allow]` for lints that users cannot act on in generated code: unused or unexported items,
/// deprecations, and the style of names and comments copied from the service definition.
fn allow_lints(service: &Service) -> TokenStream {
    let deprecated = service.has_deprecated().then(|| quote!(deprecated,));
    quote!(#[allow(#deprecated dead_code, unreachable_pub, clippy::all, clippy::pedantic)])
}
