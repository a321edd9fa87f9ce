//! Encodes and decodes the envelope that wraps each message.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use prost::encoding::{decode_varint, encoded_len_varint};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::{PREFIX, RpcStatus, timeout};

/// The first byte of each protobuf field, which combines its number and wire type.
pub(super) mod field_key {
    pub(crate) const ID: u8 = 0x08;
    pub(crate) const METHOD: u8 = 0x12;
    pub(crate) const STATUS: u8 = 0x1a;
    pub(crate) const ENTRY: u8 = 0x22;
    pub(crate) const PAYLOAD: u8 = 0x2a;
    pub(crate) const ENTRY_KEY: u8 = 0x0a;
    pub(crate) const ENTRY_VALUE: u8 = 0x12;
}

/// The length of a timeout entry, excluding its value.
const TIMEOUT_HEADER_LEN: usize = 18;
/// A message on a node stream, equivalent to `stream.Message` in Gorums for Go.
///
/// Decoding is zero-copy: `method`, `payload` and the entries share the receive buffer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Envelope {
    /// Field 1: the request id, which the reply echoes.
    #[prost(uint64, tag = "1")]
    pub message_seq_no: u64,
    /// Field 2: the full method name, such as `storage.Storage.ReadQC`, in UTF-8.
    #[prost(bytes = "bytes", tag = "2")]
    pub method: Bytes,
    /// Field 3: set only in error replies.
    #[prost(message, optional, tag = "3")]
    pub status: Option<RpcStatus>,
    /// Field 4: metadata of a request, or of a reply's status.
    #[prost(message, repeated, tag = "4")]
    pub entry: Vec<Entry>,
    /// Field 5: the encoded request or reply.
    #[prost(bytes = "bytes", tag = "5")]
    pub payload: Bytes,
}

/// A metadata entry. A key may occur more than once.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    /// The key, in lower case.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// A message that is not a valid envelope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Not valid protobuf.
    #[error(transparent)]
    Malformed(#[from] prost::DecodeError),
    /// The method is not UTF-8.
    #[error("the method name is not UTF-8")]
    Method,
    /// A reply has more metadata than this end accepts.
    #[error("the metadata of a reply is larger than the limit of {limit} bytes")]
    Metadata {
        /// The maximum metadata size, in bytes.
        limit: usize,
    },
}

impl Envelope {
    /// Decodes the message that follows a prefix.
    pub fn from_message(message: Bytes) -> Result<Self, DecodeError> {
        let envelope = Self::decode(message)?;
        if std::str::from_utf8(&envelope.method).is_err() {
            return Err(DecodeError::Method);
        }
        Ok(envelope)
    }

    /// Returns the method name.
    pub fn method_name(&self) -> &str {
        std::str::from_utf8(&self.method).unwrap_or_default()
    }

    /// Returns the time remaining for this request, if the caller specified it.
    pub fn timeout(&self) -> Option<Duration> {
        let entry = self.entry.iter().find(|entry| *entry.key == *timeout::TIMEOUT.as_bytes())?;
        timeout::parse(&entry.value)
    }

    /// Returns the request metadata, excluding the deadline and any entries that are invalid in HTTP.
    pub fn metadata(entries: &[Entry]) -> MetadataMap {
        let mut headers = HeaderMap::new();
        for Entry { key, value } in entries {
            append(&mut headers, key, value);
        }
        MetadataMap::from_headers(headers)
    }
}

/// Adds an entry to `headers`, unless it is the timeout. Returns `false` if the entry is invalid in HTTP.
pub(super) fn append(headers: &mut HeaderMap, key: &[u8], value: &[u8]) -> bool {
    let (Ok(name), Ok(value)) = (HeaderName::from_bytes(key), HeaderValue::from_bytes(value)) else {
        return false;
    };
    // Appending fails at 32,768 entries, which is far more than any real request has.
    name == timeout::TIMEOUT || headers.try_append(name, value).is_ok()
}

/// Everything in a message except its payload.
pub(crate) struct Outline<'a> {
    pub(crate) id: u64,
    pub(crate) method: &'a str,
    pub(crate) timeout: Option<timeout::Text>,
    pub(crate) metadata: Option<&'a HeaderMap>,
}

impl<'a> Outline<'a> {
    #[inline]
    pub(crate) fn request(
        id: u64,
        method: &'a str,
        timeout: Option<Duration>,
        metadata: Option<&'a MetadataMap>,
    ) -> Self {
        Self { id, method, timeout: timeout.map(timeout::format), metadata: metadata.map(AsRef::as_ref) }
    }

    pub(crate) fn reply(id: u64, method: &'a str) -> Self {
        Self { id, method, timeout: None, metadata: None }
    }

    /// Returns the encoded length of the message, including its prefix and a payload of `payload_len` bytes.
    #[inline]
    pub(crate) fn encoded_len(&self, payload_len: usize) -> usize {
        let id = if self.id == 0 { 0 } else { 1 + encoded_len_varint(self.id) };
        let timeout =
            self.timeout.map_or(0, |timeout| entry_len(timeout::TIMEOUT.len(), timeout.as_bytes().len()));
        let entries = self.metadata.map_or(0, |metadata| {
            metadata.iter().map(|(key, value)| entry_len(key.as_str().len(), value.len())).sum()
        });
        PREFIX + id + field_len(self.method.len()) + timeout + entries + field_len(payload_len)
    }
}

/// Appends a message with its prefix to `buf`. The `payload` callback must write exactly `payload_len` bytes.
#[inline]
pub(crate) fn encode(
    buf: &mut BytesMut,
    outline: &Outline<'_>,
    payload_len: usize,
    payload: impl FnOnce(&mut BytesMut),
) {
    let last_field = (payload_len > 0).then_some((field_key::PAYLOAD, payload_len));
    let start = begin(buf, outline, last_field);
    if payload_len > 0 {
        payload(buf);
    }
    finish(buf, start);
}

/// Appends an error reply, or the end of a streaming call, with its prefix to `buf`.
pub(crate) fn encode_status(buf: &mut BytesMut, id: u64, method: &str, status: &Status) {
    let (status, metadata) = RpcStatus::split(status);
    let outline = Outline { metadata: Some(&metadata), ..Outline::reply(id, method) };
    let start = begin(buf, &outline, Some((field_key::STATUS, status.encoded_len())));
    status.encode_raw(buf);
    finish(buf, start);
}

/// Writes everything in a message except the content of its last field. `last` holds that field's key and
/// length. Returns the offset at which the message starts.
#[inline(always)]
fn begin(buf: &mut BytesMut, outline: &Outline<'_>, last: Option<(u8, usize)>) -> usize {
    let start = buf.len();

    // Leave the prefix zeroed for now. `finish` fills in the length.
    if outline.id == 0 {
        buf.extend_from_slice(&[0; PREFIX]);
    } else {
        put_number(buf, [0, 0, 0, 0, 0, field_key::ID], outline.id);
    }

    put_field(buf, field_key::METHOD, outline.method.as_bytes());
    if let Some(timeout) = &outline.timeout {
        buf.extend_from_slice(&timeout_entry(timeout.as_bytes().len()));
        buf.extend_from_slice(timeout.as_bytes());
    }
    if let Some(metadata) = outline.metadata {
        put_entries(buf, metadata);
    }
    if let Some((key, len)) = last {
        put_number(buf, [key], len as u64);
    }

    // Reserve room for the content only after writing the other fields, so that the buffer for a long message
    // grows only once, to its exact length.
    buf.reserve(last.map_or(0, |(_, len)| len));
    start
}

/// Appends the head of a request written by [`encode`] to `buf`, replacing its timeout. Returns the offset of
/// the rest of the request, or `None` if it has no timeout.
pub(crate) fn restamp(request: &[u8], timeout: Duration, buf: &mut BytesMut) -> Option<usize> {
    // Skip the id and the method, which are copied unchanged.
    let mut rest = request.get(PREFIX..)?.strip_prefix(&[field_key::ID])?;
    decode_varint(&mut rest).ok()?;
    rest = rest.strip_prefix(&[field_key::METHOD])?;
    let method_len = decode_varint(&mut rest).ok()?;
    rest = rest.get(method_len as usize..)?;
    let front = &request[PREFIX..request.len() - rest.len()];

    // Skip the old timeout.
    let digits = usize::from(*rest.get(TIMEOUT_HEADER_LEN - 1).filter(|digits| **digits <= 9)?);
    rest = rest.strip_prefix(&timeout_entry(digits))?.get(digits..)?;
    let timeout = timeout::format(timeout);
    let timeout = timeout.as_bytes();
    let len = (request.len() - PREFIX - digits + timeout.len()) as u32;
    for part in [&[0][..], &len.to_be_bytes(), front, &timeout_entry(timeout.len()), timeout] {
        buf.extend_from_slice(part);
    }
    Some(request.len() - rest.len())
}

/// Returns the bytes of a timeout entry that precede its value. `digits` is the value's length, including the
/// unit.
fn timeout_entry(digits: usize) -> [u8; TIMEOUT_HEADER_LEN] {
    let mut entry = *b"\x22\x00\x0a\x0cgrpc-timeout\x12\x00";
    // Fill in the lengths of the entry and of its value.
    entry[1] = 16 + digits as u8;
    entry[TIMEOUT_HEADER_LEN - 1] = digits as u8;
    entry
}

/// Appends the bytes in `front`, followed by `number` as a varint.
#[inline(always)]
fn put_number<const N: usize>(buf: &mut BytesMut, front: [u8; N], mut number: u64) {
    if let (&[key], ..0x80) = (&front[..], number) {
        return buf.extend_from_slice(&[key, number as u8]);
    }

    let start = buf.len();
    // Append a fixed-size block and truncate it later. A fixed-size copy takes a few instructions, whereas a
    // variable-size one needs a function call.
    let mut room = [0; 16];
    room[..N].copy_from_slice(&front);
    buf.extend_from_slice(&room);

    let mut end = start + N;
    for byte in &mut buf[end..][..10] {
        end += 1;
        if number < 0x80 {
            *byte = number as u8;
            break;
        }
        *byte = number as u8 | 0x80;
        number >>= 7;
    }
    buf.truncate(end);
}

#[inline]
fn finish(buf: &mut BytesMut, start: usize) {
    let len = (buf.len() - start - PREFIX) as u32;
    buf[start + 1..start + PREFIX].copy_from_slice(&len.to_be_bytes());
}

#[inline(never)]
fn put_entries(buf: &mut BytesMut, metadata: &HeaderMap) {
    for (key, value) in metadata {
        let len = field_len(key.as_str().len()) + field_len(value.len());
        put_number(buf, [field_key::ENTRY], len as u64);
        put_field(buf, field_key::ENTRY_KEY, key.as_str().as_bytes());
        put_field(buf, field_key::ENTRY_VALUE, value.as_bytes());
    }
}

/// Returns the encoded length of a field with `bytes` bytes of content, including its key and length. An
/// empty field is omitted.
fn field_len(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { 1 + prost::length_delimiter_len(bytes) + bytes }
}

fn entry_len(key: usize, value: usize) -> usize {
    let content = field_len(key) + field_len(value);
    1 + prost::length_delimiter_len(content) + content
}

#[inline]
fn put_field(buf: &mut BytesMut, key: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_number(buf, [key], bytes.len() as u64);
        buf.extend_from_slice(bytes);
    }
}
