//! The `rpc`, `unicast`, `multicast` and `quorumcall` settings, and their precedence.

use std::cmp::Reverse;

use prost_reflect::MethodDescriptor;

use super::{Settings, path_matches};
use crate::error::{Error, ErrorKind};
use crate::model::CallType;

/// A setting that assigns a call type to the methods matching a path.
#[derive(Debug, Clone)]
pub(crate) struct CallTypeSetting {
    /// The setting's name, which is the same as the equivalent option in `gorums.proto`.
    pub(crate) name: &'static str,
    pub(crate) call_type: CallType,
    pub(crate) path: String,
}

/// The kind of item that a matching path names, from least to most specific.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// A package, or everything.
    Package,
    Service,
    Method,
}

impl Settings {
    /// Returns the call type settings that match a method, most specific first, in the same order that prost
    /// uses.
    pub(crate) fn call_types_of(&self, method: &MethodDescriptor) -> Vec<(&CallTypeSetting, Scope)> {
        let matching = self.call_types.iter().filter_map(|setting| Some((setting, setting.scope(method)?)));
        let mut matching: Vec<_> = matching.collect();
        matching.sort_by_key(|(setting, scope)| Reverse((*scope, setting.path.len())));
        matching
    }

    /// Rejects a path that is assigned two different call types, because neither setting would take
    /// precedence.
    pub(crate) fn check_call_types(&self) -> Result<(), Error> {
        let conflicts = self.call_types.iter().enumerate().filter_map(|(index, setting)| {
            let CallTypeSetting { name, path, .. } = setting;
            let earlier = self.call_types[..index].iter().find(|earlier| {
                earlier.name != *name && earlier.path.trim_start_matches('.') == path.trim_start_matches('.')
            })?;
            Some(format!(
                "{name}: `{}` also has the path `{path}`, but a method can only have one call type; remove one of the \
                 two paths, or make one more specific",
                earlier.name
            ))
        });

        let conflicts: Vec<_> = conflicts.collect();
        if conflicts.is_empty() { Ok(()) } else { Err(Error::all(ErrorKind::Setting, conflicts)) }
    }
}

impl CallTypeSetting {
    /// Returns the scope at which the path matches the method, or `None` if it does not match.
    fn scope(&self, method: &MethodDescriptor) -> Option<Scope> {
        path_matches(&self.path, method.full_name()).then(|| match self.path.strip_prefix('.') {
            Some(name) if name == method.parent_service().full_name() => Scope::Service,
            Some(name) if name != method.full_name() => Scope::Package,
            _ => Scope::Method,
        })
    }
}
