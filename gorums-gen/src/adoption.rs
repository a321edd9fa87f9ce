//! Decides which services and methods in a `.proto` file get gorums code, and which remain plain gRPC.
//!
//! A method opts in through an option in the file or, failing that, through a call type setting.

mod choice;

use std::collections::BTreeMap;

use prost_reflect::{MethodDescriptor, ServiceDescriptor};

use self::choice::{Choice, Reason, Skip};
use crate::descriptor::options::{has_marked_method, is_marked};
use crate::descriptor::{method_place, service_place};
use crate::model::CallType;
use crate::settings::{Scope, Settings, path_matches};
use crate::validate::Mistake;

/// The roles and diagnostics for a service, before its names are checked.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The role of each method, or `None` if the whole service remains plain gRPC.
    pub(crate) roles: Option<Vec<Role>>,
    /// Whether a call type setting matches the service.
    pub(crate) is_matched: bool,
    pub(crate) mistakes: Vec<Mistake>,
    pub(crate) warnings: Vec<Mistake>,
}

/// Whether a method gets gorums code, and how its call type is chosen.
#[derive(Debug)]
pub(crate) enum Role {
    /// The method remains plain gRPC.
    Grpc,
    /// The file determines the method's call type, and a name clash is an error.
    Declared,
    /// The method gets the first of these call types that causes no name clash, or else remains plain gRPC.
    FirstOf(Vec<CallType>),
}

/// Assigns a role to each of the service's methods.
///
/// If `is_imported` is set, the service's file is only imported by the files that the user asked for, so a
/// setting that cannot apply to the service is never an error.
pub(crate) fn plan(service: &ServiceDescriptor, settings: &Settings, is_imported: bool) -> Plan {
    let is_mixed = settings.is_mixed(service.full_name());
    // A method that is converted to gorums bypasses tonic's interceptors. A setting therefore applies to a
    // mixed service only if its path names the service or the method, not just the package.
    let broadest = if is_mixed { Scope::Service } else { Scope::Package };
    let methods = service.methods().map(|method| (Choice::new(settings, &method, broadest), method));
    let has_options = has_marked_method(service);

    let planner =
        Planner { service, settings, methods: methods.collect(), has_options, is_mixed, is_imported };
    planner.plan()
}

struct Planner<'a> {
    service: &'a ServiceDescriptor,
    settings: &'a Settings,
    methods: Vec<(Choice<'a>, MethodDescriptor)>,
    has_options: bool,
    is_mixed: bool,
    is_imported: bool,
}

impl Planner<'_> {
    fn plan(&self) -> Plan {
        let mut plan = Plan { is_matched: is_matched(self.service, self.settings), ..Plan::default() };
        if self.settings.is_grpc_only(self.service.full_name()) {
            plan.warnings.extend(self.overridden_setting());
            return plan;
        }

        let is_adopted =
            self.has_options || self.methods.iter().any(|(choice, _)| choice.call_type.is_some());
        // If no option or setting applies to the file, a server-streaming method is probably missing its call
        // type by mistake.
        let allows_grpc_streams = self.methods.iter().any(|(_, method)| method.is_server_streaming()) && {
            let file = self.service.parent_file();
            file.services().any(|other| is_matched(&other, self.settings) || has_marked_method(&other))
        };

        let roles = self.methods.iter().map(|(choice, method)| {
            // The user may be unable to edit an imported file, so its name clashes are not errors.
            let is_lenient = plan.is_matched && self.is_imported && !self.has_options;
            self.role(method, choice, allows_grpc_streams, is_lenient)
        });
        let roles: Vec<_> = roles.collect();

        let grpc_reason = if is_adopted { None } else { self.grpc_reason(allows_grpc_streams) };
        let has_code = is_adopted || !self.is_mixed && grpc_reason.is_none();
        self.report_skips(has_code, &mut plan);

        if has_code {
            plan.warnings.extend(self.unadopted_streams(&roles));
            plan.roles = Some(roles);
        } else if self.methods.iter().all(|(choice, _)| choice.skip.is_none()) {
            plan.warnings.extend(if self.is_mixed { self.too_broad_setting() } else { grpc_reason });
        }

        plan
    }

    fn role(
        &self,
        method: &MethodDescriptor,
        choice: &Choice<'_>,
        allows_grpc_streams: bool,
        is_lenient: bool,
    ) -> Role {
        let is_marked = is_marked(method);
        let has_default = is_marked || !self.is_mixed;
        if let Some(call_type) = choice.call_type {
            let fallback = has_default.then_some(CallType::Rpc);
            return Role::FirstOf([call_type].into_iter().chain(fallback).collect());
        }

        let is_skipped = choice.skip.is_some();
        let is_grpc_stream =
            method.is_server_streaming() && (is_skipped || allows_grpc_streams && !is_marked);
        if !has_default || is_grpc_stream {
            Role::Grpc
        } else if is_skipped || is_lenient {
            Role::FirstOf(vec![CallType::Rpc])
        } else {
            Role::Declared
        }
    }

    /// Reports the settings that cannot apply: as an error if the path names the method, and otherwise as a
    /// warning.
    fn report_skips(&self, has_code: bool, plan: &mut Plan) {
        let mut skipped: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (choice, method) in &self.methods {
            let Some(Skip { setting, scope, reason }) = choice.skip else { continue };
            if scope == Scope::Method && !self.is_imported {
                let problem = format!("`{}` cannot apply to a method with {reason}", setting.name);
                let alternative = match reason {
                    Reason::Bidirectional => "and serve the method with tonic",
                    _ => "or pass it to `rpc` or `quorumcall` instead",
                };
                let help = format!("remove the path `{}` from that setting, {alternative}", setting.path);
                plan.mistakes.push(Mistake::at(method_place(method), problem, help));
            // No warning is needed with `mixed_service`, which already says that tonic serves bidirectional
            // methods.
            } else if !(self.is_mixed && has_code && reason == Reason::Bidirectional) {
                skipped.entry((reason, setting.name)).or_default().push(method.name());
            }
        }

        let service = self.service.full_name();
        for ((reason, setting), names) in skipped {
            let problem = format!("`{setting}` skips the methods with {reason}: `{}`", names.join("`, `"));
            let help = match reason {
                _ if !has_code => {
                    format!("the service is treated as plain gRPC, so set `grpc_service` to `{service}`")
                }
                Reason::Bidirectional => format!(
                    "they are treated as plain gRPC, so set `mixed_service` to `{service}` and `{setting}` \
                     to `.{service}` (broader paths of any call type do not apply to a mixed service)"
                ),
                _ => format!("give `{setting}` more specific paths"),
            };
            plan.warnings.push(self.warning(problem, format!("{help} to silence this warning")));
        }
    }

    /// Returns a warning about the streaming methods that no option or setting covers.
    fn unadopted_streams(&self, roles: &[Role]) -> Option<Mistake> {
        let grpc_methods = self.methods.iter().zip(roles).filter(|(_, role)| matches!(role, Role::Grpc));
        let uncovered = grpc_methods.filter(|((choice, _), _)| choice.skip.is_none());
        let names: Vec<_> = uncovered.map(|((_, method), _)| method.name()).collect();

        (!self.is_mixed && !names.is_empty()).then(|| {
            self.warning(
                format!("streams without a call type are treated as plain gRPC: `{}`", names.join("`, `")),
                format!(
                    "set `mixed_service` to `{}` to treat all methods without a call type as plain gRPC, or \
                     give a server-streaming method a call type: name it in the `rpc` or `quorumcall` \
                     setting, or add `option (gorums.rpc) = true;` or `option (gorums.quorumcall) = true;`",
                    self.service.full_name()
                ),
            )
        })
    }

    /// Explains why a service with no gorums methods is treated as plain gRPC. Returns `None` if it is a
    /// gorums service.
    fn grpc_reason(&self, allows_grpc_streams: bool) -> Option<Mistake> {
        let has =
            |is_kind: fn(&MethodDescriptor) -> bool| self.methods.iter().any(|(_, method)| is_kind(method));
        let (reason, edit) = if has(|method| method.is_client_streaming() && method.is_server_streaming()) {
            ("has streams in both directions", "add `option (gorums.rpc) = true;` to its other methods")
        } else if has(MethodDescriptor::is_client_streaming) {
            ("takes a stream of requests", "add `option (gorums.rpc) = true;`")
        } else if allows_grpc_streams {
            (
                "replies with a stream",
                "add `option (gorums.rpc) = true;` or `option (gorums.quorumcall) = true;`",
            )
        } else {
            return None;
        };

        let service = self.service.full_name();
        Some(self.warning(
            format!("it {reason} and uses no gorums.proto options, so it is treated as a plain gRPC service"),
            format!(
                "if that is intended, set `grpc_service` to `{service}`; otherwise, set `rpc` or \
                 `quorumcall` to `.{service}`, or {edit}"
            ),
        ))
    }

    /// Returns a warning if `grpc_service` overrides a setting that targets this service.
    fn overridden_setting(&self) -> Option<Mistake> {
        let mixed = (self.is_mixed && self.has_options).then_some("mixed_service");
        let setting = mixed.or_else(|| self.first_setting(Scope::Service))?;
        Some(self.warning(
            format!("both `grpc_service` and `{setting}` match it, so no gorums code is generated for it"),
            "change one of the two paths".to_owned(),
        ))
    }

    /// Returns a warning if a setting matches a mixed service, but is too broad to convert it.
    fn too_broad_setting(&self) -> Option<Mistake> {
        let service = self.service.full_name();
        let setting = self.first_setting(Scope::Package)?;
        Some(self.warning(
            format!("`{setting}` applies to a mixed service only if the path names the service or a method"),
            format!("set `{setting}` to `.{service}`, or set `grpc_service` instead of `mixed_service`"),
        ))
    }

    /// Returns the name of the first call type setting that matches a method and is no broader than
    /// `broadest`.
    fn first_setting(&self, broadest: Scope) -> Option<&'static str> {
        let mut matching = self.methods.iter().flat_map(|(_, method)| self.settings.call_types_of(method));
        matching.find(|(_, scope)| *scope >= broadest).map(|(setting, _)| setting.name)
    }

    fn warning(&self, problem: String, help: String) -> Mistake {
        Mistake::at(service_place(self.service), problem, help)
    }
}

/// Returns whether a call type setting matches one of the service's methods, or the service itself, which may
/// have no methods.
fn is_matched(service: &ServiceDescriptor, settings: &Settings) -> bool {
    settings.call_types.iter().map(|setting| setting.path.as_str()).any(|path| {
        path.starts_with('.') && path_matches(path, service.full_name())
            || service.methods().any(|method| path_matches(path, method.full_name()))
    })
}
