//! Finds and reads the `.proto` files that protox asks for.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use prost_reflect::ReflectMessage;
use prost_types::FileDescriptorProto;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver, IncludeFileResolver};

use crate::PROTO;
use crate::editions;
use crate::editions::source::{as_proto2, as_proto3};
use crate::error::{Error, ErrorKind};

/// The include path, with the embedded files in front of it and the well-known ones behind.
pub(crate) fn resolver(includes: &[PathBuf]) -> impl FileResolver + 'static {
    let mut chain = ChainFileResolver::new();
    chain.add(Embedded);
    for include in includes {
        chain.add(Include { folder: include.clone(), resolver: IncludeFileResolver::new(include.clone()) });
    }
    chain.add(GoogleFileResolver::new());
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
        self.resolver.resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match fs::read_to_string(self.folder.join(name)) {
            Ok(source) => match as_proto3(&source) {
                Some(source) => edition_file(name, &source),
                None => self.resolver.open_file(name),
            },
            // The error is better told by whoever opens the file in earnest.
            Err(_) => self.resolver.open_file(name),
        }
    }
}

fn edition_file(name: &str, source: &str) -> Result<File, protox::Error> {
    // The first form keeps the columns of the fields for error messages.
    let parsed = File::from_source(name, source).or_else(|_| File::from_source(name, &as_proto2(source)))?;
    let parsed = FileDescriptorProto::from(parsed);
    let mut file = parsed.transcode_to_dynamic();
    file.set_field_by_name("syntax", prost_reflect::Value::String("editions".to_owned()));
    editions::lower(&mut file).map_err(protox::Error::new)?;
    let lowered = FileDescriptorProto::decode(file.encode_to_vec().as_slice())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(File::from_file_descriptor_proto(lowered))
}
