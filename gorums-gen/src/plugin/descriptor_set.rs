//! The constant `FILE_DESCRIPTOR_SET`. It is Rust code, because a plugin can write only text.

use std::collections::HashSet;

use prost::Message;
use prost::bytes::Bytes;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage};
use prost_types::FileDescriptorProto;

use crate::error::{Error, ErrorKind};
use crate::generate::RawFileDescriptorSet;

/// The constant for a package. `files` are those of the request, with their options and editions as protoc wrote them.
///
/// The set includes all imports, as reflection needs them, and no other plugin has a set for `gorums.proto`.
pub(super) fn constant(pool: &DescriptorPool, files: &[Bytes], package: &str) -> Result<String, Error> {
    let needed = with_imports(pool, package);
    let mut set = RawFileDescriptorSet::default();
    for file in files {
        let mut file = DynamicMessage::decode(FileDescriptorProto::default().descriptor(), file.clone())
            .map_err(|error| {
                Error::new(ErrorKind::Proto, format!("the descriptors are not valid: {error}"))
            })?;
        let text = |field| file.get_field_by_name(field).and_then(|value| value.as_str().map(str::to_owned));
        if !text("name").is_some_and(|name| needed.contains(&name)) {
            continue;
        }
        if text("package").as_deref() != Some(package) {
            // The comments of Google's files would be most of the set.
            file.clear_field_by_name("source_code_info");
        }
        set.file.push(file.encode_to_vec().into());
    }
    let line = |bytes: &[u8]| {
        let numbers: Vec<_> = bytes.iter().map(|byte| format!("{byte:#04x},")).collect();
        format!("    {}\n", numbers.join(" "))
    };
    let lines: String = set.encode_to_vec().chunks(BYTES_PER_LINE).map(line).collect();
    Ok(format!(
        "/// The encoded `FileDescriptorSet` of this package and of all that it imports.\n\
         #[allow(dead_code, unreachable_pub)]\n\
         pub const FILE_DESCRIPTOR_SET: &[u8] = &[\n{lines}];\n"
    ))
}

/// The names of a package's files, and of all that they import.
fn with_imports(pool: &DescriptorPool, package: &str) -> HashSet<String> {
    let mut pending: Vec<_> = pool.files().filter(|file| file.package_name() == package).collect();
    let mut names = HashSet::new();
    while let Some(file) = pending.pop() {
        if names.insert(file.name().to_owned()) {
            pending.extend(file.dependencies());
        }
    }
    names
}

/// So many fit into rustfmt's default width.
const BYTES_PER_LINE: usize = 16;
