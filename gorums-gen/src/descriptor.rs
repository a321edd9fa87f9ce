//! Reads services from protobuf descriptors into the model.
//!
//! prost-types drops the options that it does not know, and with them the call types; so the
//! descriptors are read by prost-reflect, which keeps them.

use std::collections::{BTreeMap, HashSet};

use heck::ToUpperCamelCase;
use proc_macro2::{Ident, Span, TokenStream};
use prost_build::Comments;
use prost_reflect::{DescriptorPool, FileDescriptor, MethodDescriptor, ServiceDescriptor, Value};
use quote::quote;

use crate::adoption;
use crate::model::{CallType, Codec, Declaration, Method, Service};
use crate::settings::{Settings, path_matches};
use crate::validate::{self, Mistake, call_type};

/// Services as far as they could be read, and what is wrong with them.
#[derive(Debug, Default)]
pub(crate) struct Services {
    pub(crate) read: Vec<Service>,
    /// The full names of those that are ordinary gRPC services as well.
    pub(crate) mixed: HashSet<String>,
    pub(crate) mistakes: Vec<Mistake>,
    pub(crate) warnings: Vec<Mistake>,
}

/// What the descriptors alone do not tell.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) pool: &'a DescriptorPool,
    pub(crate) runtime: TokenStream,
    pub(crate) mock: Option<TokenStream>,
    pub(crate) settings: &'a Settings,
}

impl Services {
    /// Adds a service, for which prost has chosen the Rust names and types.
    pub(crate) fn add(&mut self, context: &Context<'_>, prost: &prost_build::Service) {
        let full_name = full_name(prost);
        // prost read the same descriptors, so the service is there.
        let Some(descriptor) = context.pool.get_service_by_name(&full_name) else { return };
        let (ident, problem) = ident(context.settings.service_names.get(&full_name).unwrap_or(&prost.name));
        let mut service = Service {
            ident,
            proto_name: prost.proto_name.clone(),
            package: prost.package.clone(),
            docs: context.docs(&full_name, &prost.comments),
            deprecated: deprecated(prost.options.deprecated()),
            visibility: quote!(pub),
            runtime: context.runtime.clone(),
            codec: Codec::Prost,
            mock: context.mock.clone(),
            place: place(&descriptor.parent_file(), descriptor.path(), &full_name),
            methods: Vec::new(),
        };
        let is_mixed = context.settings.mixed_services.iter().any(|path| path_matches(path, &full_name));
        if context.settings.is_grpc_only(&full_name) {
            if is_mixed && adoption::has_marked_method(&descriptor) {
                self.warnings.push(Mistake::of_service(
                    &service,
                    "both `grpc_service` and `mixed_service` match it, so it gets no code of gorums"
                        .to_owned(),
                    "change one of the two paths",
                ));
            }
            return;
        }
        if is_mixed && !adoption::has_marked_method(&descriptor) {
            return;
        }
        if let Some((reason, edit)) = adoption::grpc_reason(&descriptor) {
            self.warnings.push(Mistake::of_service(
                &service,
                format!(
                    "it {reason} and has no option of gorums.proto, so it counts as an ordinary gRPC service"
                ),
                format!("set `grpc_service` to `{full_name}` if it is one, or else {edit}"),
            ));
            return;
        }
        let mut streams = Vec::new();
        for (method, descriptor) in prost.methods.iter().zip(descriptor.methods()) {
            if adoption::is_grpc_stream(&descriptor) {
                streams.push(method.proto_name.as_str());
            } else if !is_mixed || adoption::is_marked(&descriptor) {
                service.methods.extend(self.method(context, method, &descriptor));
            }
        }
        if !is_mixed && !streams.is_empty() {
            self.warnings.push(Mistake::of_service(
                &service,
                format!("streams without an option of gorums.proto are left to ordinary gRPC: `{}`", streams.join("`, `")),
                format!(
                    "set `mixed_service` to `{full_name}` to leave all methods without an option to it, or add \
                     `option (gorums.rpc) = true;` or `option (gorums.quorumcall) = true;` to a stream of replies"
                ),
            ));
        }
        if is_mixed || !streams.is_empty() {
            self.mixed.insert(full_name);
        }
        match problem {
            None => self.read.push(service),
            Some(problem) => self.mistakes.push(Mistake::of_service(&service, problem, RENAME)),
        }
    }

    /// Adds a service unless that causes a mistake, in the service itself or by a clash with an earlier one.
    pub(crate) fn add_if_valid(&mut self, context: &Context<'_>, prost: &prost_build::Service) {
        let mut trial = Self::default();
        trial.add(context, prost);
        let neighbours = self.read.iter().filter(|service| service.package == prost.package);
        let package: Vec<_> = neighbours.chain(&trial.read).cloned().collect();
        let clashes =
            validate::package(&package, &types(context.pool, &prost.package), context.settings.options);
        if trial.mistakes.is_empty() && clashes.is_empty() {
            self.read.extend(trial.read);
        }
    }

    /// `None`: it has no name, so there is nothing to go on checking.
    fn method(
        &mut self,
        context: &Context<'_>,
        prost: &prost_build::Method,
        descriptor: &MethodDescriptor,
    ) -> Option<Method> {
        let (call_type, problems) =
            call_type(&chosen(descriptor), prost.client_streaming, prost.server_streaming);
        let full_name = descriptor.full_name();
        let chosen_name = context.settings.method_names.get(full_name);
        let (ident, problem) = ident(chosen_name.unwrap_or(&prost.name));
        let mut method = Method {
            ident,
            proto_name: prost.proto_name.clone(),
            written_name: prost.proto_name.clone(),
            rename_help: format!(
                "rename it, or set `method_name` of `{full_name}` to give it another name in Rust only"
            ),
            call_type,
            idempotent: is_idempotent(&prost.options),
            concurrent: is_set(descriptor, "gorums.concurrent", 50101)
                || context.settings.concurrent.iter().any(|path| path_matches(path, full_name)),
            docs: context.docs(full_name, &prost.comments),
            deprecated: deprecated(prost.options.deprecated()),
            request: TokenStream::new(),
            response: TokenStream::new(),
            place: place(&descriptor.parent_file(), descriptor.path(), full_name),
        };
        for (problem, help) in problems {
            let mut help = help.to_owned();
            if !adoption::is_marked(descriptor) {
                let service = descriptor.parent_service().full_name();
                help = format!(
                    "{help}; if the service is ordinary gRPC, set `grpc_service` to `{service}` instead"
                );
            }
            self.mistakes.push(Mistake::of_method(&method, problem, help));
        }
        if let Some(problem) = problem {
            self.mistakes.push(Mistake::of_method(&method, problem, RENAME));
            return None;
        }
        method.request = self.type_of(&method, &prost.input_type);
        method.response = self.type_of(&method, &prost.output_type);
        let reply = descriptor.output();
        let name = reply.full_name();
        if call_type.is_one_way() && name != EMPTY {
            self.warnings.push(Mistake::of_method(
                &method,
                format!("{} has no reply, so `{name}` is never sent", call_type.with_article()),
                format!("return `{EMPTY}`"),
            ));
        }
        Some(method)
    }

    fn type_of(&mut self, method: &Method, rust_type: &str) -> TokenStream {
        if let Ok(parsed) = syn::parse_str::<syn::Type>(rust_type) {
            return quote!(#parsed);
        }
        self.mistakes.push(Mistake::of_method(
            method,
            format!("`{rust_type}` is not a valid Rust type"),
            "check the extern paths",
        ));
        TokenStream::new()
    }
}

impl Context<'_> {
    /// What the file and the settings say about a service beyond its model.
    pub(crate) fn declaration(&self, service: &Service) -> Declaration {
        let is_parallel = |method: &MethodDescriptor| {
            is_set(method, "gorums.parallel", 58317)
                || self.settings.parallel.iter().any(|path| path_matches(path, method.full_name()))
        };
        let descriptor = self.pool.get_service_by_name(&service.full_name());
        let methods = descriptor.iter().flat_map(ServiceDescriptor::methods);
        let parallel = methods.filter(is_parallel).map(|method| method.name().to_owned()).collect();
        Declaration { parallel, ..Declaration::default() }
    }

    /// The comments of an item as documentation, treated as prost treats those of messages.
    fn docs(&self, full_name: &str, comments: &Comments) -> Vec<String> {
        if self.settings.disable_comments.iter().any(|path| path_matches(path, full_name)) {
            return Vec::new();
        }
        let mut written = String::new();
        comments.append_with_indent(0, &mut written);
        let lines = written.lines().filter_map(|line| line.strip_prefix("///"));
        lines.map(str::to_owned).collect()
    }
}

/// `package.Service`
pub(crate) fn full_name(service: &prost_build::Service) -> String {
    match service.package.as_str() {
        "" => service.proto_name.clone(),
        package => format!("{package}.{}", service.proto_name),
    }
}

/// The Rust names of the messages and enums at the top of a package, each with what messages of
/// the generator call it.
pub(crate) fn types(pool: &DescriptorPool, package: &str) -> BTreeMap<String, String> {
    let mut types = BTreeMap::new();
    for file in pool.files().filter(|file| file.package_name() == package) {
        for message in file.messages() {
            let name = message.name().to_upper_camel_case();
            types.insert(name, format!("the message `{}`", message.full_name()));
        }
        for item in file.enums() {
            let name = item.name().to_upper_camel_case();
            types.insert(name, format!("the enum `{}`", item.full_name()));
        }
    }
    types
}

/// Completes the advice to rename a service with the setting that needs no edit of the file.
pub(crate) fn rename_help(service: &Service, help: &str) -> String {
    format!("{help}, or set `service_name` of `{}` to give it another name in Rust only", service.full_name())
}

const RENAME: &str = "rename it";

/// The reply that one-way methods declare.
const EMPTY: &str = "google.protobuf.Empty";

/// The call types that the options of `gorums.proto` choose.
fn chosen(method: &MethodDescriptor) -> Vec<CallType> {
    const OPTIONS: [(&str, u32, CallType); 4] = [
        ("gorums.rpc", 50001, CallType::Rpc),
        ("gorums.unicast", 50002, CallType::Unicast),
        ("gorums.multicast", 50003, CallType::Multicast),
        ("gorums.quorumcall", 50004, CallType::QuorumCall),
    ];
    let chosen = OPTIONS.into_iter().filter(|(name, number, _)| is_set(method, name, *number));
    chosen.map(|(_, _, call_type)| call_type).collect()
}

/// Whether an option of `gorums.proto` is set.
fn is_set(method: &MethodDescriptor, name: &str, number: u32) -> bool {
    method.options().extensions().any(|(extension, value)| {
        extension.full_name() == name && extension.number() == number && *value == Value::Bool(true)
    })
}

fn is_idempotent(options: &prost_types::MethodOptions) -> bool {
    use prost_types::method_options::IdempotencyLevel;
    match options.idempotency_level() {
        IdempotencyLevel::Idempotent | IdempotencyLevel::NoSideEffects => true,
        IdempotencyLevel::IdempotencyUnknown => false,
    }
}

fn deprecated(is_deprecated: bool) -> Option<TokenStream> {
    is_deprecated.then(|| quote!(#[deprecated]))
}

/// An identifier in prost's spelling, which has the keywords escaped; else what is wrong, and a
/// stand-in.
fn ident(name: &str) -> (Ident, Option<String>) {
    match syn::parse_str::<Ident>(name) {
        Ok(ident) => (ident, None),
        Err(_) => (
            Ident::new("_unnamed", Span::call_site()),
            Some(format!("its name in Rust would be `{name}`, which is not a name")),
        ),
    }
}

/// `storage.proto:7:3: proto.Storage.ReadQC`
fn place(file: &FileDescriptor, path: &[i32], full_name: &str) -> String {
    let name = file.name();
    let info = file.file_descriptor_proto().source_code_info.as_ref();
    let location = info.and_then(|info| info.location.iter().find(|l| l.path == path));
    match location.map(|location| location.span.as_slice()) {
        Some([line, column, ..]) => {
            format!("{name}:{}:{}: {full_name}", i64::from(*line) + 1, i64::from(*column) + 1)
        }
        _ => format!("{name}: {full_name}"),
    }
}
