//! Finds every mistake in a package's services, so that all can be reported together.

mod call_type;
mod namespace;
pub mod reserved;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use proc_macro2::Span;

pub use self::call_type::call_type;
pub(crate) use self::namespace::Namespace;
use self::namespace::RenameHelp;
use crate::emit::Options;
use crate::model::{Method, Service};

/// A problem that the user must fix.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Mistake {
    /// The location: a [`Service::place`] or [`Method::place`].
    pub place: String,
    /// The span, for macro diagnostics.
    pub span: Span,
    /// What is wrong.
    pub problem: String,
    /// What to do about it.
    pub help: String,
}

impl Mistake {
    /// Creates a diagnostic for a service.
    pub fn of_service(service: &Service, problem: String, help: impl Into<String>) -> Self {
        Self { place: service.place.clone(), span: service.ident.span(), problem, help: help.into() }
    }

    /// Creates a diagnostic for a method.
    pub fn of_method(method: &Method, problem: String, help: impl Into<String>) -> Self {
        Self { place: method.place.clone(), span: method.ident.span(), problem, help: help.into() }
    }

    /// The problem and the advice, without the location.
    pub fn message(&self) -> String {
        format!("{}; {}", self.problem, self.help)
    }
}

#[cfg(feature = "protobuf")]
impl Mistake {
    /// Creates a diagnostic for a location in a `.proto` file.
    pub(crate) fn at(place: String, problem: String, help: String) -> Self {
        Self { place, span: Span::call_site(), problem, help }
    }

    /// Converts this mistake into a warning at `place` that reads "`outcome`, because" followed by the
    /// original problem.
    pub(crate) fn explaining(self, place: &str, outcome: &str) -> Self {
        Self::at(place.to_owned(), format!("{outcome}, because {}", self.problem), self.help)
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.place, self.problem, self.help)
    }
}

/// Checks the services in one module against each other and against `types`, which maps the Rust names of the
/// module's messages and enums to their names in diagnostics.
pub fn package(services: &[Service], types: &BTreeMap<String, String>, options: Options) -> Vec<Mistake> {
    package_with_help(services, types, options, |_, help| help.to_owned())
}

/// Like [`package`], but `rename_help` lets the front end suggest alternatives to renaming a service.
pub(crate) fn package_with_help(
    services: &[Service],
    types: &BTreeMap<String, String>,
    options: Options,
    rename_help: RenameHelp,
) -> Vec<Mistake> {
    let mut mistakes: Vec<_> = services.iter().flat_map(methods).collect();
    let mut namespace = Namespace::new(types, options, rename_help);
    for service in services {
        mistakes.extend(namespace.clashes(service));
        namespace.insert(service);
    }
    mistakes
}

/// Checks the names of a service's methods.
pub(crate) fn methods(service: &Service) -> Vec<Mistake> {
    let mut mistakes: Vec<_> = service.methods.iter().filter_map(reserved_name).collect();
    method_clashes(service, &mut mistakes);
    mistakes
}

pub(crate) fn reserved_name(method: &Method) -> Option<Mistake> {
    let name = method.plain_name();
    let owner = reserved::owner(&name, method.call_type.target())?;
    let problem = format!("`{name}` would clash with the method `{owner}::{name}`");
    Some(Mistake::of_method(method, problem, &method.rename_help))
}

/// Returns the diagnostic for a method whose constant has the same name as the constant for `first`.
pub(crate) fn same_name(first: &Method, method: &Method) -> Mistake {
    let one = &first.written_name;
    let other = &method.written_name;
    let constant = method.const_ident();
    let problem = format!("`{one}` and `{other}` would both become `{constant}` in Rust");
    Mistake::of_method(method, problem, &method.rename_help)
}

/// Reports methods that would have the same name in Rust or on the wire.
fn method_clashes(service: &Service, mistakes: &mut Vec<Mistake>) {
    let mut by_constant: HashMap<String, &Method> = HashMap::new();
    let mut by_wire_name: HashMap<&str, &Method> = HashMap::new();
    for method in &service.methods {
        let constant = method.const_ident().to_string();
        if let Some(first) = by_wire_name.insert(&method.proto_name, method) {
            mistakes.push(Mistake::of_method(
                method,
                format!("`{}` is also the wire name of `{}`", method.proto_name, first.written_name),
                "rename one of them",
            ));
        } else if let Some(first) = by_constant.get(&constant) {
            mistakes.push(same_name(first, method));
        }
        by_constant.entry(constant).or_insert(method);
    }
}
