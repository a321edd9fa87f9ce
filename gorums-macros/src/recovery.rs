//! Keeps the rest of a service usable when part of it is invalid.
//!
//! Anything that cannot be parsed gets the *unknown type*: an unresolvable path into a module that contains
//! only the macro's errors. Neither rustc nor rust-analyzer checks an unresolved type any further, so an
//! invalid method can still be implemented and called. Recent versions of rustc do not report a name that is
//! missing from such a module; older ones report one extra error.

use std::collections::HashSet;

use gorums_gen::model::{self, CallType, Method, Service, Target};
use gorums_gen::validate::reserved::PRELUDE;
use proc_macro2::{Ident, Span, TokenStream};
use quote::{format_ident, quote};

/// The parameters of a method, without their types.
pub(crate) struct Outline {
    pub(crate) has_context: bool,
    /// The number of arguments that the caller passes.
    pub(crate) arguments: usize,
    pub(crate) has_updates: bool,
}

impl Outline {
    pub(crate) fn of_model(method: &Method) -> Self {
        let signature = &method.signature;
        let has_updates = method.call_type.is_streaming();
        Self { has_context: signature.has_context, arguments: signature.arguments.len(), has_updates }
    }
}

/// Returns the path of the unresolvable `Unknown` type, which stands in for anything in the service that
/// cannot be parsed.
pub(crate) fn unknown_type(service: &Ident) -> TokenStream {
    let module = module_name(service);
    quote!(#module::Unknown)
}

/// Generates the module that [`unknown_type`] refers to, which contains only the errors. Returns `None` if
/// there are no errors.
pub(crate) fn module_with_errors(service: &Ident, errors: &TokenStream) -> Option<TokenStream> {
    let module = module_name(service);
    (!errors.is_empty()).then(|| quote!(#[allow(non_snake_case)] mod #module { #errors }))
}

/// Replaces an invalid method with a placeholder that has the same number of parameters, all of the unknown
/// type.
///
/// It also has a default body, because the user may not have implemented a new method yet.
pub(crate) fn make_placeholder(method: &mut Method, outline: &Outline, unknown: &TokenStream) {
    method.call_type = match (method.call_type.target(), outline.has_updates) {
        (Target::Node, false) => CallType::Rpc,
        (Target::Node, true) => CallType::StreamingRpc,
        (_, false) => CallType::QuorumCall,
        (_, true) => CallType::StreamingQuorumCall,
    };
    method.request = unknown.clone();
    method.response = unknown.clone();

    let mut signature = model::Signature::plain(unknown);
    signature.has_context = outline.has_context;
    let names =
        (1..=outline.arguments).map(|number| format_ident!("argument_{number}", span = Span::mixed_site()));
    signature.arguments = names.map(|name| (name, unknown.clone())).collect();
    signature.output = Some(unknown.clone());

    let count = usize::from(outline.has_context) + outline.arguments + usize::from(outline.has_updates);
    let types = std::iter::repeat_n(unknown, count);
    signature.default = Some((quote!(&self #(, _: #types)*), quote!({ loop {} })));
    method.signature = signature;
}

/// Removes the methods whose names would cause errors elsewhere: duplicates, and those that would make a call
/// such as `configuration.clone()` ambiguous.
pub(crate) fn remove_ambiguous_methods(service: &mut Service) {
    let mut constants = HashSet::new();
    let mut wire_names = HashSet::new();
    service.methods.retain(|method| {
        wire_names.insert(method.proto_name.clone())
            && constants.insert(method.const_ident())
            && !PRELUDE.contains(&method.plain_name().as_str())
    });
}

fn module_name(service: &Ident) -> Ident {
    format_ident!("__{}Errors", service, span = Span::call_site())
}
