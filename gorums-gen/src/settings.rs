//! What the user may say about services.

mod call_type;

use std::collections::BTreeMap;

use quote::ToTokens;

pub(crate) use self::call_type::{CallTypeSetting, Scope};
use crate::emit::{Codecs, Options};
use crate::error::{Error, ErrorKind};
use crate::model::Service;

/// What the user may say about services.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) options: Options,
    pub(crate) gorums_path: String,
    /// When mocks are generated, as in `#[cfg(..)]`.
    pub(crate) mocks: Option<String>,
    pub(crate) disable_comments: Vec<String>,
    /// The services that are none of gorums.
    pub(crate) grpc_services: Vec<String>,
    /// The gRPC services of which gorums takes only the methods that an option or a setting names.
    pub(crate) mixed_services: Vec<String>,
    /// The call types of methods that have none in the file.
    pub(crate) call_types: Vec<CallTypeSetting>,
    /// The methods that are idempotent, unless the file says otherwise.
    pub(crate) idempotent: Vec<String>,
    /// Paths of methods, each with the Rust type of their codec. The last match counts.
    pub(crate) codecs: Vec<(String, String)>,
    /// The methods whose handlers keep no other request waiting.
    pub(crate) concurrent: Vec<String>,
    /// The methods whose handlers start in tasks of their own.
    pub(crate) parallel: Vec<String>,
    /// Names in Rust by the full names of methods.
    pub(crate) method_names: BTreeMap<String, String>,
    /// Names in Rust by the full names of services.
    pub(crate) service_names: BTreeMap<String, String>,
    /// The paths of the settings that only prost reads, each after the name of its setting.
    pub(crate) message_paths: Vec<(&'static str, Subject, String)>,
    /// Paths of messages, each with the Rust path of their existing types.
    pub(crate) extern_paths: Vec<(String, String)>,
    /// Whether Google's well-known types are generated like any others.
    pub(crate) compiles_well_known_types: bool,
}

/// What a setting applies to. Its path has to match one of these to have an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Service,
    Method,
    /// A message, an enum or a oneof.
    Type,
    /// A field, a oneof or a value of an enum.
    Field,
}

impl Settings {
    /// Whether `grpc_service` leaves this service out. Its path `.` yields to any other path of `mixed_service`.
    pub(crate) fn is_grpc_only(&self, service: &str) -> bool {
        let is_named = |paths: &[String]| paths.iter().any(|path| path != "." && path_matches(path, service));
        let is_default = self.grpc_services.iter().any(|path| path == ".");
        is_named(&self.grpc_services) || is_default && !is_named(&self.mixed_services)
    }

    pub(crate) fn is_mixed(&self, service: &str) -> bool {
        self.mixed_services.iter().any(|path| path_matches(path, service))
    }

    /// The Rust path of the existing types that stand for a message, an enum or a service's package, if there are any.
    pub(crate) fn extern_path_of(&self, full_name: &str) -> Option<&str> {
        let named = self.extern_paths.iter().find(|(path, _)| path_matches(path, full_name));
        let is_well_known = !self.compiles_well_known_types && path_matches(".google.protobuf", full_name);
        named.map(|(_, rust_path)| rust_path.as_str()).or(is_well_known.then_some("::prost_types"))
    }

    /// The codecs that the user has chosen for methods of this service.
    pub(crate) fn codecs_of(&self, service: &Service) -> Result<Codecs, Error> {
        let mut codecs = Codecs::new();
        for (path, codec) in &self.codecs {
            let codec: syn::Type = syn::parse_str(codec).map_err(|_| {
                Error::new(ErrorKind::Setting, format!("codec: `{codec}` is not a valid Rust type"))
            })?;
            let names = service.methods.iter().map(|method| service.wire_name(method));
            codecs.extend(
                names.filter(|name| path_matches(path, name)).map(|name| (name, codec.to_token_stream())),
            );
        }
        Ok(codecs)
    }
}

/// Whether prost would match the path of a setting with a full name: `.` matches everything,
/// `.a.b` what is in it, `b.c` what ends with it.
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
    fn paths_match_as_in_prost() {
        let matching = [".", ".a", ".a.B", ".a.B.C", "C", "B.C", "a.B.C"];
        assert_eq!(matching.map(|path| path_matches(path, "a.B.C")), [true; 7]);
        let other = [".B", ".a.B.Cc", "B", "a.B", "bC", ".a.B.C.D"];
        assert_eq!(other.map(|path| path_matches(path, "a.B.C")), [false; 6]);
    }
}
