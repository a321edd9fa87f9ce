//! Resolves the name clashes that call type settings would cause.
//!
//! A setting such as `quorumcall=.` can match files that the user cannot edit. If a name would clash, the
//! method or service therefore falls back to single-node calls, or remains plain gRPC. Call types that come
//! from the file's own options never change: those clashes are errors, which [`validate`] reports.

use std::collections::{BTreeMap, HashMap};

use crate::descriptor;
use crate::emit::Options;
use crate::model::{CallType, Method, Service, Target};
use crate::validate::{self, Mistake, Namespace};

/// A service whose names have not been checked yet.
#[derive(Debug)]
pub(crate) struct Draft {
    /// The service, with an empty method list.
    pub(crate) service: Service,
    pub(crate) methods: Vec<DraftMethod>,
    /// The number of methods in the file, including those that remain plain gRPC.
    pub(crate) declared_methods: usize,
    pub(crate) origin: Origin,
}

/// The reason a service gets gorums code. This determines how name clashes are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    /// The service has gorums options, or the user asked for its file and no setting matches it. A clash is
    /// an error.
    Declared,
    /// A call type setting matches the service. A clash is a warning.
    Matched,
    /// The service's file is only imported. A clash is a warning if a setting matches the service, and is not
    /// reported otherwise.
    Imported { is_matched: bool },
}

/// A method of a [`Draft`].
#[derive(Debug)]
pub(crate) struct DraftMethod {
    pub(crate) method: Method,
    /// The call types to try, in order. `None` means that the call type is fixed, so a name clash is an
    /// error.
    pub(crate) candidates: Option<Vec<CallType>>,
}

/// One possible outcome for a draft: the service to generate, if any, and the warnings that explain the
/// choice.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) service: Option<Service>,
    pub(crate) warnings: Vec<Mistake>,
}

/// Returns the best version of each draft in a package. `types` are the package's [messages and
/// enums](descriptor::types).
pub(crate) fn resolve(drafts: &[Draft], types: &BTreeMap<String, String>, options: Options) -> Vec<Version> {
    let mut namespace = Namespace::new(types, options, descriptor::rename_help);
    let mut versions: Vec<_> = drafts.iter().map(|draft| draft.version(Target::Node)).collect();

    // Every service starts as a fallback version without quorum calls or multicasts. Reserve the names of all
    // fallbacks first, so that converting a `DataNode` service cannot take a name that a `Data` service
    // needs. Services with streaming methods come last, because they would get no code without a setting.
    let mut order: Vec<_> = drafts.iter().zip(&mut versions).collect();
    order.sort_by_key(|(draft, _)| (draft.origin != Origin::Declared && draft.has_streams(), draft.origin));
    for (draft, version) in &mut order {
        version.service.take_if(|service| match draft.origin {
            Origin::Declared => false,
            Origin::Matched => !namespace.clashes(service).is_empty(),
            Origin::Imported { .. } => {
                !namespace.clashes(service).is_empty() || !validate::methods(service).is_empty()
            }
        });
        version.service.iter().for_each(|fallback| namespace.insert(fallback));
    }

    // Then upgrade each service whose full set of names is still free.
    for (draft, version) in order {
        if draft.origin != (Origin::Imported { is_matched: false }) {
            version.service.iter().for_each(|fallback| namespace.remove(fallback));
            version.upgrade(draft.version(Target::Configuration), &namespace);
            version.service.iter().for_each(|chosen| namespace.insert(chosen));
        }
    }

    versions
}

impl Version {
    /// Replaces this fallback version with the version that the settings ask for. If the names of `wanted`
    /// would clash, keeps the fallback and adds a warning.
    fn upgrade(&mut self, wanted: Self, namespace: &Namespace) {
        let clash = wanted.service.iter().flat_map(|service| namespace.clashes(service)).next();
        let Some(clash) = clash else {
            *self = wanted;
            return;
        };

        let outcome = if self.service.is_some() {
            "the settings add no quorum calls or multicasts"
        } else {
            self.warnings.clear();
            "the service is treated as plain gRPC"
        };

        let place = clash.place.clone();
        self.warnings.insert(0, clash.explaining(&place, outcome));
    }
}

impl Draft {
    /// Builds the version of the service in which settings choose only call types that `widest` supports.
    fn version(&self, widest: Target) -> Version {
        let fixed = self.methods.iter().filter(|draft| draft.candidates.is_none());
        let mut constants: HashMap<_, _> =
            fixed.map(|draft| (draft.method.const_ident(), &draft.method)).collect();

        let mut service = self.service.clone();
        let mut warnings = Vec::new();
        for DraftMethod { method, candidates } in &self.methods {
            let Some(candidates) = candidates else {
                service.methods.push(method.clone());
                continue;
            };

            let mut chosen = None;
            let mut first_clash = None;

            let is_allowed =
                |call_type: &&CallType| widest == Target::Configuration || call_type.target() == widest;
            for &call_type in candidates.iter().filter(is_allowed) {
                let candidate = Method { call_type, ..method.clone() };
                let same_name =
                    constants.get(&method.const_ident()).map(|first| validate::same_name(first, method));
                let Some(clash) = same_name.or_else(|| validate::reserved_name(&candidate)) else {
                    constants.insert(method.const_ident(), method);
                    chosen = Some(candidate);
                    break;
                };
                first_clash.get_or_insert(clash);
            }

            if let Some(clash) = first_clash {
                let outcome = match &chosen {
                    Some(chosen) => format!("stays {}", chosen.call_type.with_article()),
                    None => "is treated as plain gRPC".to_owned(),
                };
                let outcome = format!("`{}` {outcome}", method.proto_name);
                warnings.push(clash.explaining(&service.place, &outcome));
            }

            service.methods.extend(chosen);
        }

        let is_emptied = service.methods.is_empty() && self.declared_methods > 0;
        Version { service: (!is_emptied).then_some(service), warnings }
    }

    fn has_streams(&self) -> bool {
        let is_stream = |call_type: CallType| call_type.is_streaming() || call_type.is_upload();
        self.methods.len() < self.declared_methods
            || self.methods.iter().any(|draft| is_stream(draft.method.call_type))
    }
}
