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

/// The include path, with the embedded files in front of it and the well-known ones behind.
pub(crate) fn resolver(includes: &[PathBuf]) -> impl FileResolver + 'static {
    let mut chain = ChainFileResolver::new();
    chain.add(Embedded);
    for include in includes {
        chain.add(Include { folder: include.clone(), resolver: IncludeFileResolver::new(include.clone()) });
    }
    chain.add(GoogleFileResolver::new());
    chain.add(Fallback);
    chain
}

/// The embedded files. They come first: those of others, which may be in the include path, say the same in an
/// edition.
struct Embedded;

impl FileResolver for Embedded {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match name {
            "gorums.proto" => File::from_source(name, PROTO),
            // All features are taken out of the files that import it.
            GO_FEATURES_NAME => File::from_source(name, "package pb;"),
            _ => Err(protox::Error::file_not_found(name)),
        }
    }
}

/// The files that the include path lacks.
struct Fallback;

impl FileResolver for Fallback {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match name {
            // These come with protoc, and have only features, like the file for Go.
            "google/protobuf/cpp_features.proto" | "google/protobuf/java_features.proto" => {
                File::from_source(name, "package pb;")
            }
            "gorums/gorums.proto" => Err(protox::Error::new(Error::new(
                ErrorKind::Proto,
                "the options of gorums must be imported as \"gorums.proto\"",
            ))),
            _ => Err(protox::Error::file_not_found(name)),
        }
    }
}

/// The name by which files import the features for Go.
pub(crate) const GO_FEATURES_NAME: &str = "google/protobuf/go_features.proto";

/// A folder of the include path, whose files may be of an edition.
struct Include {
    folder: PathBuf,
    resolver: IncludeFileResolver,
}

impl FileResolver for Include {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        // The folder `.` would claim any relative path, even one that is meant relative to another include folder.
        self.resolver.resolve_path(path).filter(|name| path.exists() || Path::new(name) != path)
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        // The error is better told by whoever opens the file in earnest.
        let Ok(bytes) = fs::read(self.folder.join(name)) else { return self.resolver.open_file(name) };
        let source = decode(&bytes);
        if let Some(source) = as_proto3(&source) {
            return edition_file(name, &source);
        }
        // Only from its own resolver does protox learn the path, with which it notices that one file hides another.
        let file = if source.as_bytes() == bytes {
            self.resolver.open_file(name)
        } else {
            File::from_source(name, &source)
        }?;
        let mut descriptor = file.file_descriptor_proto().transcode_to_dynamic();
        if json_names::make_unique(&mut descriptor) { to_file(&descriptor) } else { Ok(file) }
    }
}

/// The text of a file. Unlike protox, protoc skips a byte order mark, and takes any bytes in comments and strings.
fn decode(bytes: &[u8]) -> String {
    utf8::escape_invalid(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes))
}

fn edition_file(name: &str, source: &str) -> Result<File, protox::Error> {
    // The first form keeps the columns of the fields for error messages.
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
