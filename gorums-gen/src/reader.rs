//! Reads a service from protobuf descriptors into the model.

use proc_macro2::{Ident, Span, TokenStream};
use prost_build::Comments;
use prost_reflect::{DescriptorPool, MethodDescriptor, ServiceDescriptor};
use quote::quote;

use crate::adoption::{self, Plan, Role};
use crate::clashes::{Draft, DraftMethod, Origin};
use crate::descriptor::{EMPTY, method_place, options, rename_help, service_place};
use crate::model::{CallType, Codec, Generics, Method, Service, Signature};
use crate::settings::{Settings, path_matches};
use crate::validate::{Mistake, call_type};

/// The descriptors and generator settings needed to read services.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) pool: &'a DescriptorPool,
    pub(crate) runtime: TokenStream,
    pub(crate) mock: Option<TokenStream>,
    /// The codec types that the user chose, each with the path of the methods that use it.
    pub(crate) codecs: Vec<(&'a str, TokenStream)>,
    pub(crate) settings: &'a Settings,
}

/// Mistakes and warnings, in the order in which they were found.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) mistakes: Vec<Mistake>,
    pub(crate) warnings: Vec<Mistake>,
}

impl Context<'_> {
    /// Reads a service, using the Rust names and types that prost chose. Returns `None` if the service gets
    /// no gorums code.
    ///
    /// `is_imported` means that the file gets code only because another file imports it.
    pub(crate) fn read(
        &self,
        prost: &prost_build::Service,
        descriptor: &ServiceDescriptor,
        is_imported: bool,
        report: &mut Report,
    ) -> Option<Draft> {
        let Plan { roles, is_matched, mistakes, warnings } =
            adoption::plan(descriptor, self.settings, is_imported);
        let origin = match (options::has_marked_method(descriptor), is_imported, is_matched) {
            (true, _, _) | (false, false, false) => Origin::Declared,
            (false, false, true) => Origin::Matched,
            (false, true, _) => Origin::Imported { is_matched },
        };

        let mut own = Report { mistakes, warnings };
        let draft = roles.and_then(|roles| self.draft(prost, descriptor, roles, origin, &mut own));

        // The user may be unable to edit an imported file, so silently drop an invalid service unless a
        // setting matches it.
        if origin == (Origin::Imported { is_matched: false }) {
            return draft.filter(|_| own.mistakes.is_empty());
        }

        report.mistakes.extend(own.mistakes);
        report.warnings.extend(own.warnings);
        draft
    }

    fn draft(
        &self,
        prost: &prost_build::Service,
        descriptor: &ServiceDescriptor,
        roles: Vec<Role>,
        origin: Origin,
        report: &mut Report,
    ) -> Option<Draft> {
        let full_name = descriptor.full_name();
        let chosen_name = self.settings.service_names.get(full_name);
        let (ident, problem) = ident(chosen_name.unwrap_or(&prost.name));
        let service = Service {
            ident,
            proto_name: prost.proto_name.clone(),
            package: prost.package.clone(),
            docs: self.docs(full_name, &prost.comments),
            deprecated: deprecated(prost.options.deprecated()),
            generics: Generics::default(),
            supertraits: Vec::new(),
            visibility: quote!(pub),
            runtime: self.runtime.clone(),
            codec: Codec::Prost,
            mock: self.mock.clone(),
            place: service_place(descriptor),
            methods: Vec::new(),
        };

        let methods = prost.methods.iter().zip(descriptor.methods()).zip(roles);
        let methods =
            methods.filter_map(|((prost, descriptor), role)| self.method(prost, &descriptor, role, report));
        let methods = methods.collect();

        if let Some(problem) = problem {
            let mistake = Mistake::of_service(&service, problem, rename_help(&service, "rename it"));
            if origin != Origin::Declared && chosen_name.is_none() {
                let warning = mistake.explaining(&service.place, "the service is treated as plain gRPC");
                report.warnings.push(warning);
            } else {
                report.mistakes.push(mistake);
            }
            return None;
        }

        Some(Draft { service, methods, declared_methods: prost.methods.len(), origin })
    }

    /// Reads a method. Returns `None` if it remains plain gRPC, or if it has no valid Rust name and cannot be
    /// checked further.
    fn method(
        &self,
        prost: &prost_build::Method,
        descriptor: &MethodDescriptor,
        role: Role,
        report: &mut Report,
    ) -> Option<DraftMethod> {
        let resolve = |chosen: &[CallType]| call_type(chosen, prost.client_streaming, prost.server_streaming);
        let ((call_type, problems), candidates) = match role {
            Role::Grpc => return None,
            Role::Declared => (resolve(&options::call_types(descriptor)), None),
            Role::FirstOf(chosen) => {
                let candidates = chosen.iter().map(|call_type| resolve(&[*call_type]).0).collect();
                (resolve(chosen.get(..1)?), Some(candidates))
            }
        };

        let full_name = descriptor.full_name();
        let chosen_name = self.settings.method_names.get(full_name);
        let (ident, problem) = ident(chosen_name.unwrap_or(&prost.name));
        let mut method = Method {
            ident,
            proto_name: prost.proto_name.clone(),
            written_name: prost.proto_name.clone(),
            rename_help: format!(
                "rename it, or set `method_name` for `{full_name}` to rename it in Rust only"
            ),
            call_type,
            idempotent: options::is_idempotent(&prost.options)
                .unwrap_or_else(|| any_matches(&self.settings.idempotent, full_name)),
            concurrent: options::CONCURRENT.is_set(descriptor)
                || any_matches(&self.settings.concurrent, full_name),
            parallel: options::PARALLEL.is_set(descriptor) || any_matches(&self.settings.parallel, full_name),
            codec: self.codec(full_name),
            docs: self.docs(full_name, &prost.comments),
            deprecated: deprecated(prost.options.deprecated()),
            request: TokenStream::new(),
            response: TokenStream::new(),
            signature: Signature::default(),
            place: method_place(descriptor),
        };

        for (problem, edit) in problems {
            report.mistakes.push(Mistake::of_method(&method, problem, call_type_help(descriptor, edit)));
        }

        if let Some(problem) = problem {
            let mistake = Mistake::of_method(&method, problem, &method.rename_help);
            if candidates.is_some() && chosen_name.is_none() {
                let outcome = format!("`{}` is treated as plain gRPC", method.proto_name);
                let place = service_place(descriptor.parent_service());
                report.warnings.push(mistake.explaining(&place, &outcome));
            } else {
                report.mistakes.push(mistake);
            }
            return None;
        }

        method.request = type_of(&method, &prost.input_type, report);
        method.response = type_of(&method, &prost.output_type, report);
        method.signature = Signature::plain(&method.request);

        let reply = descriptor.output();
        let name = reply.full_name();
        if call_type.is_one_way() && name != EMPTY {
            report.warnings.push(Mistake::of_method(
                &method,
                format!("{} has no reply, so `{name}` is never sent", call_type.with_article()),
                format!("return `{EMPTY}`"),
            ));
        }

        Some(DraftMethod { method, candidates })
    }

    /// Returns the codec that the user chose for a method. If several settings match, the last one applies.
    fn codec(&self, full_name: &str) -> Option<TokenStream> {
        let (_, codec) = self.codecs.iter().rfind(|(path, _)| path_matches(path, full_name))?;
        Some(codec.clone())
    }

    /// Converts an item's comments to documentation lines, the same way prost does for messages.
    fn docs(&self, full_name: &str, comments: &Comments) -> Vec<String> {
        if any_matches(&self.settings.disable_comments, full_name) {
            return Vec::new();
        }

        let mut written = String::new();
        comments.append_with_indent(0, &mut written);
        let lines = written.lines().filter_map(|line| line.strip_prefix("///"));
        lines.map(str::to_owned).collect()
    }
}

/// Extends the "change the method's options" advice by suggesting settings that work without editing the
/// file.
fn call_type_help(method: &MethodDescriptor, edit: &str) -> String {
    let name = method.full_name();
    let service = method.parent_service().full_name();
    let is_fixed =
        options::overrides(method, CallType::Rpc) && options::overrides(method, CallType::QuorumCall);

    if is_fixed || method.is_client_streaming() {
        format!("{edit}; if you cannot edit the file, set `grpc_service` to `{service}` to skip the service")
    } else {
        format!(
            "{edit}; if you cannot edit the file, set `rpc` or `quorumcall` to `.{name}`; if the service is \
             plain gRPC, set `grpc_service` to `{service}` instead"
        )
    }
}

fn type_of(method: &Method, rust_type: &str, report: &mut Report) -> TokenStream {
    if let Ok(parsed) = syn::parse_str::<syn::Type>(rust_type) {
        return quote!(#parsed);
    }
    report.mistakes.push(Mistake::of_method(
        method,
        format!("`{rust_type}` is not a valid Rust type"),
        "check the extern paths",
    ));
    TokenStream::new()
}

fn any_matches(paths: &[String], full_name: &str) -> bool {
    paths.iter().any(|path| path_matches(path, full_name))
}

fn deprecated(is_deprecated: bool) -> Option<TokenStream> {
    is_deprecated.then(|| quote!(#[deprecated]))
}

/// Parses an identifier from prost, which has already escaped any keyword. If it is invalid, returns a
/// placeholder and a description of the problem.
fn ident(name: &str) -> (Ident, Option<String>) {
    match syn::parse_str::<Ident>(name) {
        Ok(ident) => (ident, None),
        Err(_) => (
            Ident::new("_unnamed", Span::call_site()),
            Some(format!("its name in Rust would be `{name}`, which is not a valid identifier")),
        ),
    }
}
