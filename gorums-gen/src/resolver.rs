//! Finds and reads the `.proto` files that protox asks for.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use prost_reflect::{DynamicMessage, ReflectMessage};
use prost_types::FileDescriptorProto;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver, IncludeFileResolver};

use crate::PROTO;
use crate::editions;
use crate::editions::source::{as_proto2, as_proto3};
use crate::error::{Error, ErrorKind};
use crate::json_names;
use crate::utf8;

/// Returns a resolver that searches the embedded files, then the include path, then Google's well-known
/// files.
pub(crate) fn resolver(includes: &[PathBuf]) -> impl FileResolver + 'static {
    let mut chain = ChainFileResolver::new();
    chain.add(Embedded);
    for include in includes {
        let resolver = IncludeFileResolver::new(include.clone());
        chain.add(Include { directory: include.clone(), resolver });
    }
    chain.add(GoogleFileResolver::new());
    chain.add(Fallback);
    chain
}

/// Resolves the embedded files. They take precedence over copies in the include path, which may define the
/// same options in editions syntax.
struct Embedded;

impl FileResolver for Embedded {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match name {
            "gorums.proto" => File::from_source(name, PROTO),
            // An empty stub is enough, because lowering strips all features from the files that import it.
            GO_FEATURES_NAME => File::from_source(name, "package pb;"),
            _ => Err(protox::Error::file_not_found(name)),
        }
    }
}

/// Handles known files that are missing from the include path.
struct Fallback;

impl FileResolver for Fallback {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match name {
            // These files ship with protoc. Like `go_features.proto`, they only define features, so a stub is
            // enough.
            "google/protobuf/cpp_features.proto" | "google/protobuf/java_features.proto" => {
                File::from_source(name, "package pb;")
            }
            "gorums/gorums.proto" => Err(protox::Error::new(Error::new(
                ErrorKind::Proto,
                "the gorums options must be imported as \"gorums.proto\"",
            ))),
            _ => Err(protox::Error::file_not_found(name)),
        }
    }
}

/// The import path of the file that defines Go's edition features.
pub(crate) const GO_FEATURES_NAME: &str = "google/protobuf/go_features.proto";

/// Resolves files in one include directory, with support for editions.
struct Include {
    directory: PathBuf,
    resolver: IncludeFileResolver,
}

impl FileResolver for Include {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        // Without this check, the `.` directory would claim every relative path, even one that is relative to
        // another include directory.
        self.resolver.resolve_path(path).filter(|name| path.exists() || Path::new(name) != path)
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        // If the file cannot be read, let protox's resolver try, because it reports a better error.
        let Ok(bytes) = fs::read(self.directory.join(name)) else { return self.resolver.open_file(name) };
        let source = decode(&bytes);
        if let Some(source) = as_proto3(&source) {
            return edition_file(name, &source);
        }

        // Prefer protox's own resolver: only it records the file's path, which protox needs to detect
        // shadowed files.
        let file = if source.as_bytes() == bytes {
            self.resolver.open_file(name)
        } else {
            File::from_source(name, &source)
        }?;

        let mut descriptor = file.file_descriptor_proto().transcode_to_dynamic();
        if json_names::make_unique(&mut descriptor) { to_file(&descriptor) } else { Ok(file) }
    }
}

/// Decodes a file's text as protoc does. Unlike protox, protoc skips a byte order mark, and accepts any bytes
/// in comments and strings.
fn decode(bytes: &[u8]) -> String {
    utf8::escape_invalid(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes))
}

fn edition_file(name: &str, source: &str) -> Result<File, protox::Error> {
    // Try the proto3 form first, because it preserves the fields' column numbers in error messages.
    let parsed = File::from_source(name, source).or_else(|_| File::from_source(name, &as_proto2(source)))?;
    let parsed = FileDescriptorProto::from(parsed);

    let mut file = parsed.transcode_to_dynamic();
    file.set_field_by_name("syntax", prost_reflect::Value::String("editions".to_owned()));
    editions::lower(&mut file).map_err(protox::Error::new)?;
    to_file(&file)
}

fn to_file(descriptor: &DynamicMessage) -> Result<File, protox::Error> {
    let descriptor = FileDescriptorProto::decode(descriptor.encode_to_vec().as_slice())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(File::from_file_descriptor_proto(descriptor))
}
