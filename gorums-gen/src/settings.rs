//! The generator's settings for services, and the path matching that they use.

mod call_type;

use std::collections::BTreeMap;

use proc_macro2::TokenStream;
use quote::ToTokens;

pub(crate) use self::call_type::{CallTypeSetting, Scope};
use crate::emit::Options;
use crate::error::{Error, ErrorKind};

/// The user's settings for generating services.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) options: Options,
    pub(crate) gorums_path: String,
    /// The `#[cfg(..)]` condition for mocks, or `None` to generate no mocks.
    pub(crate) mocks: Option<String>,
    pub(crate) disable_comments: Vec<String>,
    /// The plain gRPC services, which get no gorums code.
    pub(crate) grpc_services: Vec<String>,
    /// The gRPC services in which gorums generates only the methods that an option or setting names.
    pub(crate) mixed_services: Vec<String>,
    /// The call types for methods that do not specify one in the file.
    pub(crate) call_types: Vec<CallTypeSetting>,
    /// The methods that are idempotent, unless the file says otherwise.
    pub(crate) idempotent: Vec<String>,
    /// Method paths, each paired with the Rust type of its codec. The last match wins.
    pub(crate) codecs: Vec<(String, String)>,
    /// The methods whose handlers do not block later requests.
    pub(crate) concurrent: Vec<String>,
    /// The methods whose handlers start in their own tasks.
    pub(crate) parallel: Vec<String>,
    /// Custom Rust names for methods, keyed by full name.
    pub(crate) method_names: BTreeMap<String, String>,
    /// Custom Rust names for services, keyed by full name.
    pub(crate) service_names: BTreeMap<String, String>,
    /// The name, subject and path of each setting that only prost reads.
    pub(crate) message_paths: Vec<(&'static str, Subject, String)>,
    /// Protobuf paths, each paired with the Rust path of the existing types that replace it.
    pub(crate) extern_paths: Vec<(String, String)>,
    /// Whether Google's well-known types are generated like any others.
    pub(crate) compiles_well_known_types: bool,
}

/// The kind of item that a setting applies to. A setting has no effect unless its path matches such an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Service,
    Method,
    /// A message, an enum or a oneof.
    Type,
    /// A field, a oneof or an enum value.
    Field,
}

impl Settings {
    /// Returns whether `grpc_service` excludes this service. Any `mixed_service` path other than `.`
    /// overrides `grpc_service(".")`.
    pub(crate) fn is_grpc_only(&self, service: &str) -> bool {
        let is_named = |paths: &[String]| paths.iter().any(|path| path != "." && path_matches(path, service));
        let is_default = self.grpc_services.iter().any(|path| path == ".");
        is_named(&self.grpc_services) || is_default && !is_named(&self.mixed_services)
    }

    pub(crate) fn is_mixed(&self, service: &str) -> bool {
        self.mixed_services.iter().any(|path| path_matches(path, service))
    }

    /// Returns the Rust path under which a message, an enum or a service's package already exists outside the
    /// generated code, if it does.
    pub(crate) fn extern_path_of(&self, full_name: &str) -> Option<&str> {
        let named = self.extern_paths.iter().find(|(path, _)| path_matches(path, full_name));
        let is_well_known = !self.compiles_well_known_types && path_matches(".google.protobuf", full_name);
        named.map(|(_, rust_path)| rust_path.as_str()).or(is_well_known.then_some("::prost_types"))
    }

    /// Parses the codec types, and returns each with the path of the methods that use it.
    pub(crate) fn parse_codecs(&self) -> Result<Vec<(&str, TokenStream)>, Error> {
        let mut codecs = Vec::new();
        for (path, codec) in &self.codecs {
            let codec: syn::Type = syn::parse_str(codec).map_err(|_| {
                Error::new(ErrorKind::Setting, format!("codec: `{codec}` is not a valid Rust type"))
            })?;
            codecs.push((path.as_str(), codec.to_token_stream()));
        }
        Ok(codecs)
    }
}

/// Returns whether a setting's path matches a full name, using prost's rules: `.` matches everything, `.a.b`
/// matches everything in `a.b`, and `b.c` matches names that end with `b.c`.
pub(crate) fn path_matches(path: &str, full_name: &str) -> bool {
    let Some(prefix) = path.strip_prefix('.') else {
        let suffix = full_name.strip_suffix(path);
        return suffix.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    };

    let rest = full_name.strip_prefix(prefix);
    prefix.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::path_matches;

    #[test]
    fn path_matching_follows_prost_rules() {
        let matching = [".", ".a", ".a.B", ".a.B.C", "C", "B.C", "a.B.C"];
        assert_eq!(matching.map(|path| path_matches(path, "a.B.C")), [true; 7]);

        let other = [".B", ".a.B.Cc", "B", "a.B", "bC", ".a.B.C.D"];
        assert_eq!(other.map(|path| path_matches(path, "a.B.C")), [false; 6]);
    }
}
