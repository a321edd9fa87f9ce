//! Generates the `FILE_DESCRIPTOR_SET` constant. The set is emitted as Rust code, because a plugin can only
//! write text.

use std::collections::{BTreeMap, HashMap};

use prost::Message;
use prost::bytes::Bytes;

use crate::editions::text;
use crate::error::Error;
use crate::generate::RawFileDescriptorSet;
use crate::utf8;

/// The files in a request, with their options and editions exactly as protoc wrote them. Each file is decoded
/// once and shared by all packages.
#[derive(Debug, Default)]
pub(super) struct DescriptorSets {
    /// The files, keyed by name.
    files: HashMap<String, File>,
    /// The names of each package's files.
    packages: HashMap<String, Vec<String>>,
}

#[derive(Debug)]
struct File {
    /// The file's position in the request, which lists each file after its imports.
    index: usize,
    package: String,
    imports: Vec<String>,
    with_comments: Bytes,
    without_comments: Bytes,
}

impl DescriptorSets {
    pub(super) fn new(encoded: &[Bytes]) -> Result<Self, Error> {
        let mut sets = Self::default();
        for (index, file) in encoded.iter().enumerate() {
            let mut file = utf8::decode_file(file)?;
            let name = text(&file, "name");
            let package = text(&file, "package");

            let imports = file.get_field_by_name("dependency");
            let imports = imports.iter().filter_map(|list| list.as_list()).flatten();
            let imports = imports.filter_map(|name| name.as_str().map(str::to_owned)).collect();

            let with_comments = file.encode_to_vec().into();
            file.clear_field_by_name("source_code_info");
            let without_comments = file.encode_to_vec().into();

            sets.packages.entry(package.clone()).or_default().push(name.clone());
            sets.files.insert(name, File { index, package, imports, with_comments, without_comments });
        }
        Ok(sets)
    }

    /// Generates the constant for a package.
    ///
    /// The set includes all imports, because reflection needs them, and no other plugin generates a set for
    /// `gorums.proto`.
    pub(super) fn constant(&self, package: &str) -> String {
        let mut needed = BTreeMap::new();
        let mut pending: Vec<_> = self.packages.get(package).into_iter().flatten().collect();
        while let Some(name) = pending.pop() {
            let Some(file) = self.files.get(name) else { continue };
            // Omit comments from other packages; those in Google's files would make up most of the set.
            let encoded = if file.package == package { &file.with_comments } else { &file.without_comments };
            if needed.insert(file.index, encoded.clone()).is_none() {
                pending.extend(&file.imports);
            }
        }
        let set = RawFileDescriptorSet { file: needed.into_values().collect() };

        // Use a lookup table, because formatting each byte separately would dominate the run time.
        let literals: Vec<_> = (0..=u8::MAX).map(|byte| format!(" {byte:#04x},")).collect();
        let mut lines = String::new();
        for bytes in set.encode_to_vec().chunks(BYTES_PER_LINE) {
            lines.push_str("   ");
            lines.extend(bytes.iter().map(|&byte| literals[usize::from(byte)].as_str()));
            lines.push('\n');
        }

        format!(
            "/// The encoded `FileDescriptorSet` of this package and of all that it imports.\n\
             #[allow(dead_code, unreachable_pub)]\n\
             pub const FILE_DESCRIPTOR_SET: &[u8] = &[\n{lines}];\n"
        )
    }
}

/// The number of byte literals that fit in rustfmt's default line width.
const BYTES_PER_LINE: usize = 16;
