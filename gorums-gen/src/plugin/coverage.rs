//! Warns if a plugin run is missing files that its output needs.
//!
//! A plugin sees only the files to generate and their imports, so it cannot detect a missing file that
//! nothing imports.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, FileDescriptor, Kind};

use crate::descriptor::options;
use crate::settings::Settings;

/// Distinguishes the files that a run generates from those that it only imports.
pub(super) struct Coverage<'a> {
    pub(super) pool: &'a DescriptorPool,
    pub(super) settings: &'a Settings,
    pub(super) wanted: &'a dyn Fn(&str) -> bool,
    /// Whether the run generates messages as well as services.
    pub(super) messages: bool,
}

impl Coverage<'_> {
    /// Returns a warning for each file that the run only imports, even though it generates other files in the
    /// same package.
    pub(super) fn partial_packages(&self) -> Vec<String> {
        let missing =
            self.imported().filter(|file| self.generates(file.package_name()) && self.has_code(file));
        let warning = |file: FileDescriptor| {
            let owner = match file.package_name() {
                "" => "the files without a package".to_owned(),
                package => format!("the package `{package}`"),
            };
            format!(
                "{}: this run generates code for {owner} but omits this file, so the output is \
                 incomplete; {ADVICE}",
                file.name()
            )
        };
        missing.map(warning).collect()
    }

    /// Returns a warning if the module tree in `include_file` is missing packages that it needs.
    pub(super) fn partial_tree(&self, include_file: &str) -> Option<String> {
        let mut needed: Vec<_> = self.imported().filter(|file| self.has_own_gorums_service(file)).collect();
        for kind in self.used_types() {
            let (name, file) = match &kind {
                Kind::Message(message) => (message.full_name(), message.parent_file()),
                Kind::Enum(item) => (item.full_name(), item.parent_file()),
                _ => continue,
            };
            if self.settings.extern_path_of(name).is_none() {
                needed.push(file);
            }
        }

        let packages = needed.iter().map(FileDescriptor::package_name);
        let missing: BTreeSet<_> = packages.filter(|package| !self.generates(package)).collect();
        (!missing.is_empty()).then(|| {
            let missing = Vec::from_iter(missing).join("`, `");
            format!(
                "include_file: `{include_file}` is missing imported packages that this run does not \
                 generate: `{missing}`; {ADVICE}, or use `extern_path` to name the crate that contains their \
                 code"
            )
        })
    }

    fn imported(&self) -> impl Iterator<Item = FileDescriptor> {
        self.pool.files().filter(|file| !(self.wanted)(file.name()))
    }

    fn generates(&self, package: &str) -> bool {
        self.pool.files().any(|file| file.package_name() == package && (self.wanted)(file.name()))
    }

    /// Returns whether the run would generate any code for this file.
    fn has_code(&self, file: &FileDescriptor) -> bool {
        let is_own = |name: &str| self.settings.extern_path_of(name).is_none();
        let has_types = file.messages().any(|message| is_own(message.full_name()))
            || file.enums().any(|item| is_own(item.full_name()));
        self.messages && has_types
            || file.services().any(|service| !self.settings.is_grpc_only(service.full_name()))
    }

    /// Returns whether the file has a service with gorums options that `extern_path` does not place in
    /// another crate.
    fn has_own_gorums_service(&self, file: &FileDescriptor) -> bool {
        file.services().filter(options::has_marked_method).any(|service| {
            self.settings.extern_path_of(service.full_name()).is_none_or(|path| path.starts_with("crate::"))
        })
    }

    /// Returns the types of all fields, requests and replies that the generated code refers to.
    fn used_types(&self) -> Vec<Kind> {
        let mut kinds = Vec::new();
        for message in self.pool.all_messages() {
            if self.messages && (self.wanted)(message.parent_file().name()) {
                kinds.extend(message.fields().map(|field| field.kind()));
            }
        }

        for service in self.pool.services() {
            let is_wanted = (self.wanted)(service.parent_file().name());
            if is_wanted && !self.settings.is_grpc_only(service.full_name()) {
                let messages = service.methods().flat_map(|method| [method.input(), method.output()]);
                kinds.extend(messages.map(Kind::Message));
            }
        }
        kinds
    }
}

const ADVICE: &str = "pass all files in one run (with buf, set `strategy: all` and omit `--path`)";
