//! The wire format of a status.
//!
//! In tonic, a status's details are arbitrary bytes, by convention an encoded `google.rpc.Status`. On the
//! wire, they must be a list of `Any`, because Go ends the stream on anything else. The details are converted
//! as follows, and a Rust caller always gets back the handler's original bytes:
//!
//! | tonic's details | on the wire |
//! |---|---|
//! | a `google.rpc.Status` with the same code and text | its details |
//! | other bytes that parse as one, with typed details | those details, for Go; the last one also holds the [`Original`] |
//! | anything else | one detail without a type |

use std::borrow::Cow;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::error_info::{AMBIGUOUS, ErrorInfo, MAY_HAVE_RUN};

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RpcStatus {
    /// The gRPC code.
    #[prost(int32, tag = "1")]
    pub code: i32,
    /// The error message.
    #[prost(bytes = "bytes", tag = "2")]
    pub message: Bytes,
    /// Any further details, each an encoded `google.protobuf.Any`.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub details: Vec<Bytes>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Any {
    #[prost(string, tag = "1")]
    pub(crate) type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

impl Any {
    /// Encodes a detail with the given type URL and value.
    pub(crate) fn pack(type_url: &str, value: Vec<u8>) -> Bytes {
        Self { type_url: type_url.to_owned(), value: value.into() }.encode_to_vec().into()
    }
}

/// An additional field of an [`Any`], which other implementations skip.
#[derive(Clone, PartialEq, prost::Message)]
struct Original {
    /// The status details exactly as the handler provided them.
    #[prost(bytes = "bytes", tag = "1000")]
    bytes: Bytes,
}

impl RpcStatus {
    /// Converts to the type that handlers and callers use.
    pub fn to_status(&self) -> Status {
        let message = String::from_utf8_lossy(&self.message);
        Status::with_details(Code::from_i32(self.code), message, self.tonic_details())
    }

    /// Converts to the wire form, from which [`to_status`](Self::to_status) restores arbitrary details
    /// unchanged. Messages over 64 KiB are truncated and details over that size are omitted, so that an error
    /// cannot break the connection.
    pub fn from_status(status: &Status) -> Self {
        Self::with_note(status, "")
    }

    /// Like [`Message::merge`], but keeps at most [`MAX_DETAILS`] details. Beyond that limit, each detail
    /// replaces the previous one. This preserves the last detail, which may mark the error as ambiguous.
    pub(super) fn merge_bounded(&mut self, mut encoded: Bytes) -> Result<(), prost::DecodeError> {
        while !encoded.is_empty() {
            let (tag, wire_type) = decode_key(&mut encoded)?;
            self.merge_field(tag, wire_type, &mut encoded, DecodeContext::default())?;
            if self.details.len() > MAX_DETAILS {
                self.details.swap_remove(MAX_DETAILS - 1);
            }
        }
        Ok(())
    }

    /// Splits a status into the wire status and the metadata of an error reply.
    pub(super) fn split(status: &Status) -> (Self, Cow<'_, HeaderMap>) {
        let metadata = status.metadata().as_ref();
        // A Go peer ends the stream if it receives a metadata value that is not UTF-8.
        let fits = metadata_size(metadata) <= MAX_STATUS_METADATA
            && metadata.values().all(|value| str::from_utf8(value.as_bytes()).is_ok());
        let (mut sent, mut entries) = if fits {
            (Self::from_status(status), Cow::Borrowed(metadata))
        } else {
            (Self::with_note(status, " [metadata omitted: it is over 8 KiB, or not text]"), Cow::default())
        };

        if metadata.contains_key(AMBIGUOUS) {
            sent.details.push(may_have_run_detail());
            entries.to_mut().entry(AMBIGUOUS).or_insert(HeaderValue::from(1));
        }
        (sent, entries)
    }

    /// Reverses [`split`](Self::split).
    pub(crate) fn join(mut self, metadata: MetadataMap) -> Status {
        self.details.pop_if(|last| metadata.contains_key(AMBIGUOUS) && *last == may_have_run_detail());
        let mut status = self.to_status();
        *status.metadata_mut() = metadata;
        status
    }

    /// Returns the details in the form used by [`Status::details`].
    pub(crate) fn tonic_details(&self) -> Bytes {
        if self.details.is_empty() {
            return Bytes::new();
        }
        self.untyped().or_else(|| self.original()).unwrap_or_else(|| self.encode_to_vec().into())
    }

    /// Converts to the wire form, appending `note` to the message.
    fn with_note(status: &Status, note: &str) -> Self {
        let original = status.details();
        let message = [shorten(status.message(), MAX_STATUS), note].concat();
        let parsed = Self::decode(original).ok().filter(Self::has_valid_details).unwrap_or_default();
        let mut sent = Self { code: status.code() as i32, message: message.into(), details: parsed.details };

        if original.len() > MAX_STATUS {
            // By gRPC convention, the encoded details also contain a copy of the status message. That copy
            // does not count towards the size limit for details.
            let fits = (parsed.code, &*parsed.message) == (sent.code, status.message().as_bytes())
                && sent.details.iter().map(Bytes::len).sum::<usize>() <= MAX_STATUS;
            if !fits {
                sent.details = if sent.details.contains(&may_have_run_detail()) {
                    vec![may_have_run_detail()]
                } else {
                    Vec::new()
                };
            }
        } else if sent.tonic_details() != original {
            sent.details = if sent.details.iter().any(has_type) {
                with_original(sent.details, original)
            } else {
                vec![Any::pack("", original.to_vec())]
            };
        }
        sent
    }

    fn has_valid_details(&self) -> bool {
        self.details.iter().all(|detail| Any::decode(detail.clone()).is_ok())
    }

    /// Returns the value of the only detail, if there is exactly one and it has no type.
    fn untyped(&self) -> Option<Bytes> {
        let [only] = &*self.details else { return None };
        let any = Any::decode(only.clone()).ok()?;
        (any.type_url.is_empty() && !any.value.is_empty()).then_some(any.value)
    }

    /// Returns the [`Original`] bytes, or `None` if they are missing or out of date. They become out of date
    /// when a node that does not know about them changes the details while forwarding the status.
    fn original(&self) -> Option<Bytes> {
        let original = Original::decode(self.details.last()?.clone()).ok()?.bytes;
        let expected = with_original(Self::decode(original.clone()).ok()?.details, &original);
        (expected == self.details).then_some(original)
    }
}

fn with_original(mut details: Vec<Bytes>, original: &[u8]) -> Vec<Bytes> {
    if let Some(last) = details.last_mut() {
        let field = Original { bytes: Bytes::copy_from_slice(original) }.encode_to_vec();
        *last = [&last[..], &field].concat().into();
    }
    details
}

/// Returns whether a detail has a valid type URL, which protobuf requires to contain a slash.
fn has_type(detail: &Bytes) -> bool {
    Any::decode(detail.clone()).is_ok_and(|any| any.type_url.as_bytes().contains(&b'/'))
}

/// Returns the detail that marks a request as possibly having taken effect.
fn may_have_run_detail() -> Bytes {
    ErrorInfo::pack(MAY_HAVE_RUN)
}

/// The maximum size of a status message, and separately of its details.
pub(crate) const MAX_STATUS: usize = 64 << 10;

/// The maximum number of details kept from a received status, which is as many as can fit in [`MAX_STATUS`].
/// An empty detail takes 2 bytes on the wire, but 32 in memory.
const MAX_DETAILS: usize = MAX_STATUS / 2;

/// The maximum size of a status's metadata. Callers accept this much even if their own limit is lower.
pub(crate) const MAX_STATUS_METADATA: usize = 8 << 10;

/// Truncates `text` to at most `len` bytes, at a character boundary.
pub(crate) fn shorten(text: &str, len: usize) -> &str {
    &text[..text.floor_char_boundary(len)]
}

/// Returns the size of `metadata`, measured like an HTTP/2 header list.
pub(crate) fn metadata_size(metadata: &HeaderMap) -> usize {
    metadata.iter().map(|(key, value)| key.as_str().len() + value.len() + 32).sum()
}
