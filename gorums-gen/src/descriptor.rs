//! Looks up names, source locations and options in protobuf descriptors.

pub(crate) mod options;

use std::collections::BTreeMap;

use heck::ToUpperCamelCase;
use prost_reflect::{DescriptorPool, FileDescriptor, MethodDescriptor, ServiceDescriptor};

use crate::model::Service;

/// Returns the service's full name: `package.Service`.
pub(crate) fn full_name(service: &prost_build::Service) -> String {
    match service.package.as_str() {
        "" => service.proto_name.clone(),
        package => format!("{package}.{}", service.proto_name),
    }
}

/// Maps the Rust names of a package's top-level messages and enums to their descriptions in diagnostics.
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

/// Extends the "rename the service" advice by suggesting the `service_name` setting, which works without
/// editing the file.
pub(crate) fn rename_help(service: &Service, help: &str) -> String {
    format!("{help}, or set `service_name` for `{}` to rename it in Rust only", service.full_name())
}

/// Formats a service's location for diagnostics: `storage.proto:5:1: proto.Storage`.
pub(crate) fn service_place(service: &ServiceDescriptor) -> String {
    place(&service.parent_file(), service.path(), service.full_name())
}

/// Formats a method's location for diagnostics: `storage.proto:7:3: proto.Storage.ReadQC`.
pub(crate) fn method_place(method: &MethodDescriptor) -> String {
    place(&method.parent_file(), method.path(), method.full_name())
}

/// The reply type that one-way methods declare.
pub(crate) const EMPTY: &str = "google.protobuf.Empty";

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
