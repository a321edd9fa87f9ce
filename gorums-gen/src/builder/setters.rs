//! The [`Builder`] settings. Message settings are forwarded to prost.

use std::path::{Path, PathBuf};

use prost_build::{Config, ServiceGenerator};

use super::Builder;
use crate::settings::Subject;

impl Builder {
    /// Whether to generate clients. Default: yes.
    pub fn build_client(mut self, enable: bool) -> Self {
        self.settings.options.client = enable;
        self
    }

    /// Whether to generate servers. Default: yes.
    pub fn build_server(mut self, enable: bool) -> Self {
        self.settings.options.server = enable;
        self
    }

    /// Whether to generate a mock of each service, such as `StorageMock`, for unit tests. Default: no.
    ///
    /// Mocks are compiled under `#[cfg(test)]` and need a dev-dependency on `gorums` with the `testing`
    /// feature. For tests in other crates, or in `tests/`, set another condition with
    /// [`mocks_if`](Self::mocks_if).
    pub fn mocks(mut self, enable: bool) -> Self {
        self.settings.mocks = enable.then(|| "test".to_owned());
        self
    }

    /// Generates a mock of each service, compiled under this `#[cfg(..)]` condition:
    /// `.mocks_if("any(test, feature = \"mocks\")")`.
    pub fn mocks_if(mut self, condition: impl Into<String>) -> Self {
        self.settings.mocks = Some(condition.into());
        self
    }

    /// The path of the `gorums` crate in the generated code. Default: `::gorums`.
    pub fn gorums_path(mut self, path: impl Into<String>) -> Self {
        self.settings.gorums_path = path.into();
        self
    }

    /// Renames a method in Rust, for example to resolve a name clash. The name on the wire stays the same:
    /// `.method_name("storage.Storage.All", "all_values")`.
    pub fn method_name(mut self, method: impl Into<String>, name: impl Into<String>) -> Self {
        self.settings.method_names.insert(method.into(), name.into());
        self
    }

    /// Renames a service in Rust, for example because one of its generated items clashes with a message. The
    /// name on the wire stays the same.
    ///
    /// After `.service_name("raft.Raft", "Consensus")`, the items are `Consensus`, `ConsensusServer` and so
    /// on.
    pub fn service_name(mut self, service: impl Into<String>, name: impl Into<String>) -> Self {
        self.settings.service_names.insert(service.into(), name.into());
        self
    }

    /// Marks the services matching `path` as plain gRPC services, and skips them:
    /// `.grpc_service("acme.Uploads")`.
    ///
    /// This overrides options in the file and settings such as [`quorumcall`](Self::quorumcall).
    ///
    /// This is unnecessary for a service that has a client-streaming method and no `gorums.proto` option or
    /// setting: the generator skips it with a warning.
    pub fn grpc_service(mut self, path: impl Into<String>) -> Self {
        self.settings.grpc_services.push(path.into());
        self
    }

    /// Lets the gRPC services matching `path` adopt gorums one method at a time:
    /// `.mixed_service("acme.Lease")`.
    ///
    /// gorums generates only the methods that have a `gorums.proto` option, or a setting such as
    /// [`quorumcall`](Self::quorumcall) whose path names the service or the method. Broader paths convert
    /// nothing, because a converted method bypasses tonic's interceptors. The
    /// [`grpc_generator`](Self::grpc_generator) gets the whole service, so existing servers and clients keep
    /// working.
    ///
    /// Any path other than `.` overrides `grpc_service(".")`. Otherwise, if both match a service,
    /// `grpc_service` wins, with a warning.
    pub fn mixed_service(mut self, path: impl Into<String>) -> Self {
        self.settings.mixed_services.push(path.into());
        self
    }

    /// Encodes the methods matching `path` with a type that implements `gorums::Codec`:
    /// `.codec("storage.Storage.Restore", "gorums::Zstd<gorums::Prost>")`, or `".storage.Storage"` for a
    /// whole service. If several paths match, the last one wins. Go nodes understand only plain protobuf.
    pub fn codec(mut self, path: impl Into<String>, codec: impl Into<String>) -> Self {
        self.settings.codecs.push((path.into(), codec.into()));
        self
    }

    /// Generates plain gRPC services with this generator. By default, they are skipped.
    ///
    /// With the `tonic-prost-build` crate:
    /// `.grpc_generator(tonic_prost_build::configure().service_generator())`.
    pub fn grpc_generator(mut self, generator: Box<dyn ServiceGenerator>) -> Self {
        self.grpc_generator = Some(generator);
        self
    }

    /// Sets a prost configuration. Use it for settings that this builder does not expose.
    ///
    /// This builder's settings override it, whether they are set before or after this call. Its service
    /// generator is replaced, and its `protoc` settings have no effect. Code without a package goes to the
    /// file named in the configuration, `_.rs` by default.
    pub fn config(mut self, config: Config) -> Self {
        self.base = Some(config);
        self
    }

    /// The output directory. Default: cargo's `OUT_DIR`.
    pub fn out_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        let folder = folder.into();
        self.out_dir = Some(folder.clone());
        self.set(|config| config.out_dir(folder))
    }

    /// Also writes a file with this name that includes the code of all packages as a tree of modules.
    pub fn include_file(self, name: impl Into<PathBuf>) -> Self {
        let name = name.into();
        self.set(|config| config.include_file(name))
    }

    /// Also writes the encoded descriptors of all files to this file.
    pub fn file_descriptor_set_path(mut self, path: impl AsRef<Path>) -> Self {
        self.file_descriptor_set_path = Some(path.as_ref().to_owned());
        self
    }

    /// Uses existing Rust types for a message or a package:
    /// `.extern_path(".acme.ids", "::acme_ids")`.
    pub fn extern_path(mut self, path: impl Into<String>, rust_path: impl Into<String>) -> Self {
        let path = path.into();
        let rust_path = rust_path.into();
        self.settings.extern_paths.push((path.clone(), rust_path.clone()));
        self.set(|config| config.extern_path(path, rust_path))
    }

    /// Adds an attribute to the messages and enums matching `path`.
    ///
    /// Paths work as in prost: `.` matches everything, `.a.b` everything in `a.b`, and `b.C` every path that
    /// ends with `b.C`.
    pub fn type_attribute(self, path: impl AsRef<str>, attribute: impl AsRef<str>) -> Self {
        let (path, attribute) = owned(path, attribute);
        self.record_path("type_attribute", Subject::Type, &path)
            .set(|config| config.type_attribute(path, attribute))
    }

    /// Adds an attribute to the messages matching `path`.
    pub fn message_attribute(self, path: impl AsRef<str>, attribute: impl AsRef<str>) -> Self {
        let (path, attribute) = owned(path, attribute);
        self.record_path("message_attribute", Subject::Type, &path)
            .set(|config| config.message_attribute(path, attribute))
    }

    /// Adds an attribute to the enums matching `path`.
    pub fn enum_attribute(self, path: impl AsRef<str>, attribute: impl AsRef<str>) -> Self {
        let (path, attribute) = owned(path, attribute);
        self.record_path("enum_attribute", Subject::Type, &path)
            .set(|config| config.enum_attribute(path, attribute))
    }

    /// Adds an attribute to the fields matching `path`.
    pub fn field_attribute(self, path: impl AsRef<str>, attribute: impl AsRef<str>) -> Self {
        let (path, attribute) = owned(path, attribute);
        self.record_path("field_attribute", Subject::Field, &path)
            .set(|config| config.field_attribute(path, attribute))
    }

    /// Puts the fields matching `path` in a `Box`.
    pub fn boxed(self, path: impl AsRef<str>) -> Self {
        let path = path.as_ref().to_owned();
        self.record_path("boxed", Subject::Field, &path).set(|config| config.boxed(path))
    }

    /// Uses `BTreeMap` for the map fields matching `path`.
    pub fn btree_map(mut self, path: impl Into<String>) -> Self {
        let path = path.into();
        self.btree_map.push(path.clone());
        self.record_path("btree_map", Subject::Field, &path)
    }

    /// Uses `Bytes`, which is shared instead of copied, for the bytes fields matching `path`.
    pub fn bytes(mut self, path: impl Into<String>) -> Self {
        let path = path.into();
        self.bytes.push(path.clone());
        self.record_path("bytes", Subject::Field, &path)
    }

    /// Skips deriving `Debug` for the messages and enums matching `path`, so that you can implement it.
    pub fn skip_debug(mut self, path: impl Into<String>) -> Self {
        let path = path.into();
        self.skip_debug.push(path.clone());
        self.record_path("skip_debug", Subject::Type, &path)
    }

    /// Whether to implement `prost::Name` for all messages, which `Any` needs. Default: no.
    pub fn enable_type_names(mut self, enable: bool) -> Self {
        self.type_names = enable;
        self
    }

    /// Omits the comments on the items matching `path`.
    pub fn disable_comments(mut self, path: impl Into<String>) -> Self {
        self.settings.disable_comments.push(path.into());
        self
    }

    /// Generates Google's well-known types instead of using prost-types.
    pub fn compile_well_known_types(mut self, enable: bool) -> Self {
        self.settings.compiles_well_known_types |= enable;
        if enable { self.set(Config::compile_well_known_types) } else { self }
    }

    /// The path of the `prost` crate in the generated code. Default: `::prost`.
    pub fn prost_path(self, path: impl Into<String>) -> Self {
        let path = path.into();
        self.set(|config| config.prost_path(path))
    }

    /// The path of the `prost-types` crate in the generated code. Default: `::prost_types`.
    pub fn prost_types_path(self, path: impl Into<String>) -> Self {
        let path = path.into();
        self.set(|config| config.prost_types_path(path))
    }

    /// Whether to tell cargo to run the build script again when one of the `.proto` files changes. Default:
    /// yes, in a build script.
    pub fn emit_rerun_if_changed(mut self, enable: bool) -> Self {
        self.emit_rerun_if_changed = enable;
        self
    }

    /// Whether cargo shows warnings, for example about the reply type of a method that sends no reply.
    /// Default: yes.
    pub fn emit_warnings(mut self, enable: bool) -> Self {
        self.emit_warnings = enable;
        self
    }

    /// Records a path so that we can warn if it matches nothing, which prost does not do.
    fn record_path(mut self, setting: &'static str, subject: Subject, path: &str) -> Self {
        self.settings.message_paths.push((setting, subject, path.to_owned()));
        self
    }

    /// Queues a change to prost's configuration.
    pub(super) fn set(mut self, setter: impl FnOnce(&mut Config) -> &mut Config + 'static) -> Self {
        self.setters.push(Box::new(|config| {
            setter(config);
        }));
        self
    }
}

fn owned(path: impl AsRef<str>, attribute: impl AsRef<str>) -> (String, String) {
    (path.as_ref().to_owned(), attribute.as_ref().to_owned())
}
