//! Runs prost and the emitter over a set of descriptors. Build scripts and the protoc plugin share this code.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::rc::Rc;

use proc_macro2::TokenStream;
use prost::Message;
use prost::bytes::Bytes;
use prost_build::{Config, Module, ServiceGenerator};
use prost_reflect::DescriptorPool;
use prost_types::{FileDescriptorProto, FileDescriptorSet};

use crate::descriptor;
use crate::editions;
use crate::emit;
use crate::enum_aliases;
use crate::error::{Error, ErrorKind};
use crate::json_names;
use crate::reader::Context;
use crate::resolver::GO_FEATURES_NAME;
use crate::services::Services;
use crate::settings::Settings;
use crate::utf8;

/// The compiled descriptors for a set of protobuf files and all their imports.
#[derive(Debug)]
pub(crate) struct Descriptors {
    pub(crate) pool: DescriptorPool,
    /// The files to pass to prost, excluding those that are needed only for options.
    pub(crate) files: Vec<FileDescriptorProto>,
    /// The files that get code only because others import them.
    pub(crate) only_imported: HashSet<String>,
}

/// The generated code for a set of validated services.
#[derive(Debug)]
pub(crate) struct Generated {
    /// Each service's unformatted code, keyed by its full name.
    services: HashMap<String, String>,
    /// The services that are also passed to the gRPC generator.
    mixed: HashSet<String>,
    /// The full names of each package's services, in source order.
    packages: BTreeMap<String, Vec<String>>,
    pub(crate) warnings: Vec<String>,
}

impl Descriptors {
    /// Decodes `FileDescriptorProto`s, in any order, preserving their options.
    pub(crate) fn decode(files: impl IntoIterator<Item = Bytes>) -> Result<Self, Error> {
        let mut set = RawFileDescriptorSet::default();
        let mut lowered = Vec::new();
        for file in files {
            let mut file = utf8::decode_file(&file)?;
            let is_edition = editions::is_edition(&file);
            editions::lower(&mut file)?;
            let descriptor: FileDescriptorProto = file.transcode_to().map_err(|error| {
                Error::new(ErrorKind::Proto, format!("the descriptors are not valid: {error}"))
            })?;

            if is_edition {
                // Clear the syntax, or the pool would reject constructs that only proto3 forbids, such as an
                // enum that starts at 1.
                file.clear_field_by_name("syntax");
            }
            check_syntax(&descriptor)?;
            json_names::make_unique(&mut file);

            if descriptor.name() != GO_FEATURES_NAME {
                lowered.push(descriptor);
            }
            set.file.push(file.encode_to_vec().into());
        }

        let pool = DescriptorPool::decode(set.encode_to_vec().as_slice()).map_err(|error| {
            let invalid = error.file().is_none().then(|| file_with_invalid_option(&set)).flatten();
            let message =
                invalid.map_or_else(|| format!("{error:?}"), |file| utf8::invalid_file(file, &error));
            Error::new(ErrorKind::Proto, message).with_source(error)
        })?;
        for file in &mut lowered {
            enum_aliases::resolve_defaults(file, &pool);
        }
        Ok(Self { pool, files: lowered, only_imported: HashSet::new() })
    }

    /// Decodes a `FileDescriptorSet`.
    pub(crate) fn decode_set(set: &[u8]) -> Result<Self, Error> {
        let set = RawFileDescriptorSet::decode(set).map_err(|error| {
            Error::new(ErrorKind::Proto, format!("this is not a descriptor set: {error}")).with_source(error)
        })?;
        Self::decode(set.file)
    }

    pub(crate) fn to_set(&self) -> FileDescriptorSet {
        FileDescriptorSet { file: self.files.clone() }
    }

    /// Returns the stem of the Rust file for code that has no package. The file is named after the last
    /// `.proto` file without a package, since that one may import the others.
    pub(crate) fn name_without_package(&self, wanted: impl Fn(&str) -> bool) -> &str {
        let mut package_files = HashSet::new();
        let mut stem = "_";
        for file in self.files.iter().filter(|file| wanted(file.name())) {
            if file.package().is_empty() {
                let name = Path::new(file.name()).file_stem().and_then(OsStr::to_str);
                stem = name.unwrap_or(stem);
            } else {
                package_files.insert(Module::from_protobuf_package_name(file.package()).to_file_name_or("_"));
            }
        }

        if package_files.contains(&format!("{stem}.rs")) { "_" } else { stem }
    }

    /// Validates and generates the services in the `wanted` files, reporting all mistakes together. Writes
    /// nothing to disk.
    pub(crate) fn services(
        &self,
        config: &mut Config,
        settings: &Settings,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<Generated, Error> {
        let runtime = settings.gorums_path.parse().map_err(|_| {
            let path = &settings.gorums_path;
            Error::new(ErrorKind::Setting, format!("gorums_path: `{path}` is not a valid Rust path"))
        })?;
        let mock = settings.mocks.as_deref().map(condition).transpose()?;
        let codecs = settings.parse_codecs()?;
        settings.check_call_types()?;

        let context = Context { pool: &self.pool, runtime, mock, codecs, settings };
        let recorded = self.record(config, wanted)?;
        let Services { checked: services, mixed, warnings } =
            Services::read(&context, &recorded, &self.only_imported)?;

        let mut generated =
            Generated { services: HashMap::new(), mixed, packages: BTreeMap::new(), warnings };
        for service in &services {
            let code = emit::service(service, settings.options).to_string();
            let names = generated.packages.entry(service.package.clone()).or_default();
            names.push(service.full_name());
            generated.services.insert(service.full_name(), code);
        }
        Ok(generated)
    }

    /// Does a dry run of prost to learn the Rust names and types that it chooses for the services.
    fn record(
        &self,
        config: &mut Config,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<prost_build::Service>, Error> {
        let recorded = Rc::new(RefCell::new(Vec::new()));
        config.service_generator(Box::new(Recorder(Rc::clone(&recorded))));
        config.format(false);
        let modules = self.run(config, wanted)?;
        config.format(true);

        for (module, code) in modules {
            syn::parse_file(&code).map_err(|error| {
                Error::new(
                    ErrorKind::Messages,
                    format!(
                        "the code generated for package `{module}` is not valid Rust: {error}; check the \
                         configured attributes, paths and names"
                    ),
                )
                .with_source(error)
            })?;
        }
        Ok(recorded.take())
    }

    /// Runs prost, and returns the code for the `wanted` files, keyed by module.
    pub(crate) fn run(
        &self,
        config: &mut Config,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeMap<Module, String>, Error> {
        // prost needs to see every message, so put the unwanted files in a dummy module and discard its
        // output.
        let unwanted = Module::from_parts(["", "imported"]);

        let requests = self.files.iter().cloned().map(|mut file| {
            if wanted(file.name()) {
                (Module::from_protobuf_package_name(file.package()), file)
            } else {
                file.service.clear();
                (unwanted.clone(), file)
            }
        });
        let requests = requests.collect();

        let modules = guarded(|| config.generate(requests))?;
        Ok(modules.into_iter().filter(|(module, _)| *module != unwanted).collect())
    }
}

/// Finds the file with a custom option that cannot be decoded. prost-reflect does not report the file, so
/// this adds the files to a pool one at a time.
fn file_with_invalid_option(set: &RawFileDescriptorSet) -> Option<&Bytes> {
    let mut pool = DescriptorPool::new();
    set.file.iter().find(|&file| {
        pool.decode_file_descriptor_proto(file.clone()).is_err_and(|error| error.file().is_none())
    })
}

/// Parses the condition for a `#[cfg(..)]` attribute.
fn condition(text: &str) -> Result<TokenStream, Error> {
    let tokens = text.parse::<TokenStream>().ok().filter(|tokens| !tokens.is_empty());
    tokens.ok_or_else(|| {
        let message = format!("mocks_if: `{text}` is not a valid condition for `#[cfg(..)]`");
        Error::new(ErrorKind::Setting, message)
    })
}

/// Rejects an unknown syntax, which would make prost-reflect panic. Editions must already be lowered.
fn check_syntax(file: &FileDescriptorProto) -> Result<(), Error> {
    if matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
        return Ok(());
    }

    let name = file.name();
    let syntax = file.syntax();
    let reason = format!("{name}: unknown syntax `{syntax}`; use proto3, proto2 or an edition");
    Err(Error::new(ErrorKind::Proto, reason))
}

impl Generated {
    /// Returns a generator that makes prost append each service to the messages in its file. `grpc` generates
    /// the plain gRPC services.
    pub(crate) fn appender(&self, grpc: Option<Box<dyn ServiceGenerator>>) -> Box<dyn ServiceGenerator> {
        Box::new(Appender { services: self.services.clone(), mixed: self.mixed.clone(), grpc })
    }

    /// Returns the formatted code for the services, without messages, keyed by package.
    pub(crate) fn by_package(&self) -> Result<BTreeMap<&str, String>, Error> {
        let format = |names: &Vec<String>| {
            let code: String = names.iter().map(|name| self.services[name].as_str()).collect();
            let file = syn::parse_file(&code).map_err(|error| {
                Error::new(
                    ErrorKind::Service,
                    format!("the code generated for a service is not valid Rust: {error}"),
                )
            })?;
            Ok(prettyplease::unparse(&file))
        };
        self.packages.iter().map(|(name, list)| Ok((name.as_str(), format(list)?))).collect()
    }
}

/// Calls prost, converting its panics on unexpected descriptors or settings into errors.
pub(crate) fn guarded<T>(prost: impl FnOnce() -> std::io::Result<T>) -> Result<T, Error> {
    match catch_unwind(AssertUnwindSafe(prost)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(Error::new(ErrorKind::Messages, error.to_string()).with_source(error)),
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
            let text = text.unwrap_or_else(|| "no reason given".to_owned());
            Err(Error::new(ErrorKind::Messages, format!("prost failed to generate code: {text}")))
        }
    }
}

/// A `FileDescriptorSet` whose files stay encoded, because decoding them would lose their options.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RawFileDescriptorSet {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) file: Vec<Bytes>,
}

struct Recorder(Rc<RefCell<Vec<prost_build::Service>>>);

impl ServiceGenerator for Recorder {
    fn generate(&mut self, service: prost_build::Service, _: &mut String) {
        self.0.borrow_mut().push(service);
    }

    /// Adds a newline, because prost expects output for every package that has services.
    fn finalize(&mut self, buf: &mut String) {
        buf.push('\n');
    }
}

struct Appender {
    services: HashMap<String, String>,
    mixed: HashSet<String>,
    grpc: Option<Box<dyn ServiceGenerator>>,
}

impl ServiceGenerator for Appender {
    fn generate(&mut self, service: prost_build::Service, buf: &mut String) {
        let full_name = descriptor::full_name(&service);
        if let Some(code) = self.services.get(&full_name) {
            buf.push_str(code);
            if !self.mixed.contains(&full_name) {
                return;
            }
        }

        // prost expects some output for the package, even if this service generates none.
        buf.push('\n');
        if let Some(grpc) = &mut self.grpc {
            grpc.generate(service, buf);
        }
    }

    fn finalize(&mut self, buf: &mut String) {
        if let Some(grpc) = &mut self.grpc {
            grpc.finalize(buf);
        }
    }

    fn finalize_package(&mut self, package: &str, buf: &mut String) {
        if let Some(grpc) = &mut self.grpc {
            grpc.finalize_package(package, buf);
        }
    }
}
