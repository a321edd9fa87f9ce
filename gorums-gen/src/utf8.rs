//! Handles comments that are not valid UTF-8. protoc accepts any bytes in a comment, but protox and prost do
//! not.

use std::fmt::Display;

use prost::Message;
use prost::bytes::Bytes;
use prost_reflect::{DynamicMessage, ReflectMessage};
use prost_types::FileDescriptorProto;

use crate::error::{Error, ErrorKind};

/// Replaces each invalid UTF-8 byte with the escape sequence that denotes it in a string literal.
pub(crate) fn escape_invalid(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Decodes a `FileDescriptorProto`, keeping its options and escaping invalid UTF-8 in comments.
pub(crate) fn decode_file(encoded: &Bytes) -> Result<DynamicMessage, Error> {
    let decode = |bytes| DynamicMessage::decode(FileDescriptorProto::default().descriptor(), bytes);
    let decoded = decode(encoded.clone()).or_else(|_| decode(escape_comments(encoded)?));
    decoded.map_err(|error| Error::new(ErrorKind::Proto, invalid_file(encoded, &error)).with_source(error))
}

/// Returns the error message for a `FileDescriptorProto` that cannot be decoded. If protoc produced the
/// descriptor, the cause is a string that is not valid UTF-8.
pub(crate) fn invalid_file(encoded: &Bytes, error: &dyn Display) -> String {
    let Ok(file) = RawFile::decode(encoded.clone()) else {
        return format!("the descriptors are not valid: {error}");
    };
    let name = escape_invalid(&file.name);
    format!(
        "{name}: the descriptor is not valid: {error}; check that the file's options and defaults are UTF-8"
    )
}

fn escape_comments(encoded: &Bytes) -> Result<Bytes, prost::DecodeError> {
    let mut file = RawFile::decode(encoded.clone())?;
    for location in file.source_code_info.iter_mut().flat_map(|info| &mut info.location) {
        let attached = location.leading_comments.iter_mut().chain(&mut location.trailing_comments);
        for comment in attached.chain(&mut location.leading_detached_comments) {
            *comment = escape_invalid(comment).into_bytes();
        }
    }

    let mut escaped = file.encode_to_vec();
    // Decoding as `google.protobuf.Empty` makes every field unknown, which preserves the other fields
    // unchanged.
    let fields = DynamicMessage::decode(().descriptor(), encoded.clone())?;
    for field in fields.unknown_fields().filter(|field| field.number() != SOURCE_CODE_INFO) {
        field.encode(&mut escaped);
    }
    Ok(escaped.into())
}

/// The field number of `FileDescriptorProto.source_code_info`.
const SOURCE_CODE_INFO: u32 = 9;

/// The name and the comments of a `FileDescriptorProto`, as bytes.
#[derive(Message)]
struct RawFile {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(message, optional, tag = "9")]
    source_code_info: Option<RawSourceCodeInfo>,
}

#[derive(Message)]
struct RawSourceCodeInfo {
    #[prost(message, repeated, tag = "1")]
    location: Vec<RawLocation>,
}

#[derive(Message)]
struct RawLocation {
    #[prost(int32, repeated, tag = "1")]
    path: Vec<i32>,
    #[prost(int32, repeated, tag = "2")]
    span: Vec<i32>,
    #[prost(bytes = "vec", optional, tag = "3")]
    leading_comments: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "4")]
    trailing_comments: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "6")]
    leading_detached_comments: Vec<Vec<u8>>,
}
