//! A zero-copy view of a received message. Parsing a typical message does not allocate.
//!
//! This parser accepts and rejects the same input as [`Envelope`](super::Envelope), and the tests compare the
//! two. It exists for speed: a stream reads hundreds of thousands of messages per second, and most fields are
//! read once or not at all.

mod fast_path;

use std::time::Duration;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::DecodeError as Malformed;
use prost::encoding::{DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field};
use tokio::time::Instant;
use tonic::Code;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use super::envelope::{self, DecodeError};
use super::{BinaryValues, RpcStatus, timeout};

/// The overhead added to the size of each metadata entry, as for HTTP/2 headers (RFC 9113, 6.5.2).
const PER_ENTRY: usize = 32;

/// The protobuf field numbers.
mod field {
    pub(super) const ID: u32 = 1;
    pub(super) const METHOD: u32 = 2;
    pub(super) const STATUS: u32 = 3;
    pub(super) const ENTRY: u32 = 4;
    pub(super) const PAYLOAD: u32 = 5;
    pub(super) const KEY: u32 = 1;
    pub(super) const VALUE: u32 = 2;
}

/// A received message that borrows from the receive buffer. The buffer's reference count is incremented only
/// for parts that need to outlive the borrow.
#[derive(Debug)]
pub(crate) struct Message<'a> {
    /// The buffer that contains `bytes`.
    data: &'a Bytes,
    bytes: &'a [u8],
    id: u64,
    method: &'a [u8],
    payload: &'a [u8],
    status_code: Option<i32>,
    timeout: Option<Duration>,
    /// Whether the message has metadata entries other than the timeout.
    has_metadata: bool,
    metadata_size: usize,
}

impl<'a> Message<'a> {
    /// Parses a message, without its prefix.
    #[inline]
    pub(crate) fn parse(bytes: &'a Bytes) -> Result<Self, DecodeError> {
        let mut message = Self::unread(bytes, bytes);
        message.read().map(|()| message)
    }

    /// Creates an unparsed message from `bytes`, which must lie within `data`. Call [`read`](Self::read) to
    /// parse it.
    #[inline]
    pub(crate) fn unread(data: &'a Bytes, bytes: &'a [u8]) -> Self {
        Self {
            data,
            bytes,
            id: 0,
            method: &[],
            payload: &[],
            status_code: None,
            timeout: None,
            has_metadata: false,
            metadata_size: 0,
        }
    }

    /// Parses the message in place. Unlike [`parse`](Self::parse), this avoids moving the message.
    #[inline(always)]
    pub(crate) fn read(&mut self) -> Result<(), DecodeError> {
        if fast_path::read(self).is_none() {
            *self = Self::parse_any(self.data, self.bytes)?;
        }
        Ok(())
    }

    /// Returns the length of the payload at the end of `bytes`, if that message has only a payload, and the
    /// same id and method as this one.
    #[inline(always)]
    pub(super) fn payload_len_of_successor(&self, data: &Bytes, bytes: &[u8]) -> Option<usize> {
        let mut next = Message::unread(data, bytes);
        fast_path::read(&mut next)?;
        (next.id == self.id && next.method.iter().eq(self.method) && next.metadata_size == 0)
            .then_some(next.payload.len())
    }

    /// Reads the id from the head of a truncated message. Every known encoder writes the id as the first
    /// field.
    pub(crate) fn id_from_head(head: &[u8]) -> Option<u64> {
        let mut fields = Fields { rest: head };
        match fields.next() {
            Ok(Some((field::ID, WireType::Varint))) => decode_varint(&mut fields.rest).ok(),
            _ => None,
        }
    }

    /// Reads the method from the head of a truncated message, if it directly follows the id and is complete.
    pub(crate) fn method_from_head(head: &[u8]) -> Option<&[u8]> {
        let mut fields = Fields { rest: head };
        let (tag, wire_type) = fields.next().ok()??;
        fields.skip(tag, wire_type).ok()?;
        let (tag, wire_type) = fields.next().ok()?.filter(|(tag, _)| *tag == field::METHOD)?;
        fields.content(tag, wire_type).ok()
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Returns the method name.
    pub(crate) fn method(&self) -> &'a str {
        std::str::from_utf8(self.method_bytes()).unwrap_or_default()
    }

    /// Returns the method name as bytes, which are known to be valid UTF-8.
    pub(crate) fn method_bytes(&self) -> &'a [u8] {
        self.method
    }

    /// Returns the time remaining for this request, if the caller specified it.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Returns the request's deadline, given the time at which it was `received`.
    #[inline]
    pub(crate) fn deadline(&self, received: Instant) -> Option<Instant> {
        received.checked_add(self.timeout()?)
    }

    /// Returns the size of the metadata, including the timeout entry. Each entry counts as its length plus 32
    /// bytes.
    pub(crate) fn metadata_size(&self) -> usize {
        self.metadata_size
    }

    /// Returns the status of an error reply, or of the message that ends a streaming call.
    #[cold]
    pub(crate) fn status(&self) -> Option<RpcStatus> {
        // Decode only the status. Decoding the whole envelope would also allocate an unbounded number of
        // entries.
        let mut fields = Fields { rest: self.bytes };
        let mut status = None::<RpcStatus>;
        while let Some((tag, wire_type)) = fields.next().ok()? {
            if tag == field::STATUS {
                let content = self.data.slice_ref(fields.content(tag, wire_type).ok()?);
                status.get_or_insert_default().merge_bounded(content).ok()?;
            } else {
                fields.skip(tag, wire_type).ok()?;
            }
        }
        status
    }

    /// Returns the code of the [status](Self::status), without decoding the status again.
    #[inline]
    pub(crate) fn status_code(&self) -> Option<Code> {
        self.status_code.map(Code::from_i32)
    }

    /// Returns the encoded request or reply.
    #[inline(always)]
    pub(crate) fn payload(&self) -> Bytes {
        if self.payload.is_empty() {
            return Bytes::new();
        }

        // This is equivalent to `slice_ref`, which is not inlined and checks its bounds twice.
        let mut payload = self.data.clone();
        payload.advance(self.payload.as_ptr().addr() - self.data.as_ptr().addr());
        payload.truncate(self.payload.len());
        payload
    }

    /// Returns the message's length on the wire, including the prefix.
    pub(crate) fn size(&self) -> usize {
        super::PREFIX + self.bytes.len()
    }

    /// Returns the whole message, so that it can be parsed again later.
    pub(crate) fn to_bytes(&self) -> Bytes {
        self.data.slice_ref(self.bytes)
    }

    /// Returns the whole message if it has any metadata besides the timeout.
    #[inline]
    pub(crate) fn with_metadata(&self) -> Option<Bytes> {
        self.has_metadata.then(|| self.to_bytes())
    }

    /// Extracts the metadata, except the timeout, from a message that has already been parsed. Entries that
    /// are invalid in HTTP are omitted.
    pub(crate) fn metadata(bytes: &[u8]) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        Self::read_metadata(bytes, BinaryValues::Base64, &mut metadata);
        metadata
    }

    /// Like [`metadata`](Self::metadata), but overwrites an existing map. Requests from the same caller
    /// usually have the same keys, so the keys already in the map can often be reused.
    ///
    /// Returns the keys of the omitted entries.
    pub(crate) fn read_metadata<'b>(
        bytes: &'b [u8],
        binary: BinaryValues,
        metadata: &mut MetadataMap,
    ) -> Vec<&'b [u8]> {
        let headers: &mut HeaderMap = metadata.as_mut();
        let mut entries = Entry::all_of(bytes);

        let reused_all_keys = binary == BinaryValues::Base64
            && headers
                .iter_mut()
                .all(|(key, value)| entries.next().is_some_and(|entry| entry.overwrite(key, value)));
        if !reused_all_keys {
            headers.clear();
            entries = Entry::all_of(bytes);
        }

        let mut left_out = Vec::new();
        for Entry { key, value } in entries {
            // A `MetadataMap` holds binary values in base64.
            let is_raw = binary == BinaryValues::Raw && key.ends_with(b"-bin");
            let encoded = is_raw.then(|| BinaryMetadataValue::from_bytes(value));
            let value = encoded.as_ref().map_or(value, BinaryMetadataValue::as_encoded_bytes);

            if !envelope::append(headers, key, value) {
                left_out.push(key);
            }
        }
        left_out
    }

    /// Returns the first value for each of these keys, from a message that has already been parsed.
    pub(crate) fn metadata_values<'b, const N: usize>(
        bytes: &'b [u8],
        keys: [&str; N],
    ) -> [Option<&'b [u8]>; N] {
        let mut values = [None; N];
        for entry in Entry::all_of(bytes) {
            if let Some(index) = keys.iter().position(|key| key.as_bytes() == entry.key) {
                values[index].get_or_insert(entry.value);
            }
        }
        values
    }

    /// Parses any valid message. This is the slow path.
    fn parse_any(data: &'a Bytes, bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut message = Self::unread(data, bytes);
        let mut fields = Fields { rest: bytes };
        let mut has_timeout = false;

        while let Some((tag, wire_type)) = fields.next()? {
            match tag {
                field::ID => {
                    check_wire_type(WireType::Varint, wire_type)?;
                    message.id = decode_varint(&mut fields.rest)?;
                }
                field::METHOD => message.method = fields.content(tag, wire_type)?,
                field::PAYLOAD => message.payload = fields.content(tag, wire_type)?,
                field::STATUS => {
                    let content = fields.content(tag, wire_type)?;
                    // Protobuf merges repeated occurrences of a message field.
                    let code = message.status_code.unwrap_or_default();
                    let mut status = RpcStatus { code, ..RpcStatus::default() };
                    status.merge_bounded(data.slice_ref(content))?;
                    message.status_code = Some(status.code);
                }
                field::ENTRY => {
                    let content = fields.content(tag, wire_type)?;
                    message.metadata_size += content.len() + PER_ENTRY;
                    let entry = Entry::parse(content)?;
                    if entry.key != timeout::TIMEOUT.as_bytes() {
                        message.has_metadata = true;
                    } else if !std::mem::replace(&mut has_timeout, true) {
                        // Only the first timeout entry is used.
                        message.timeout = timeout::parse(entry.value);
                    }
                }
                _ => fields.skip(tag, wire_type)?,
            }
        }

        if std::str::from_utf8(message.method).is_err() {
            return Err(DecodeError::Method);
        }
        Ok(message)
    }
}

/// A metadata entry.
struct Entry<'a> {
    key: &'a [u8],
    value: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Iterates over a message's entries, except the timeout.
    fn all_of(message: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut fields = Fields { rest: message };
        let next = move || loop {
            match fields.next().ok()?? {
                (tag @ field::ENTRY, wire_type) => {
                    return Self::parse(fields.content(tag, wire_type).ok()?).ok();
                }
                (tag, wire_type @ WireType::LengthDelimited) => _ = fields.content(tag, wire_type).ok()?,
                (tag, wire_type) => fields.skip(tag, wire_type).ok()?,
            }
        };
        std::iter::from_fn(next).filter(|entry| entry.key != timeout::TIMEOUT.as_bytes())
    }

    /// Overwrites a header's value with this entry's value. Returns `false` if the keys differ, or if the
    /// value is invalid in HTTP.
    fn overwrite(&self, key: &HeaderName, value: &mut HeaderValue) -> bool {
        value.set_sensitive(false);
        self.key == key.as_str().as_bytes()
            && (self.value == value.as_bytes()
                || HeaderValue::from_bytes(self.value).map(|new| *value = new).is_ok())
    }

    #[inline]
    fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        fast_path::entry(bytes).map_or_else(|| Self::parse_any(bytes), Ok)
    }

    #[cold]
    fn parse_any(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut entry = Self { key: &[], value: &[] };
        let mut fields = Fields { rest: bytes };
        while let Some((tag, wire_type)) = fields.next()? {
            match tag {
                field::KEY => entry.key = fields.content(tag, wire_type)?,
                field::VALUE => entry.value = fields.content(tag, wire_type)?,
                _ => fields.skip(tag, wire_type)?,
            }
        }
        Ok(entry)
    }
}

/// A cursor over the fields of a protobuf message.
struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Reads the next field's number and wire type. The caller must then consume or skip its content.
    #[inline(always)]
    fn next(&mut self) -> Result<Option<(u32, WireType)>, Malformed> {
        // Fast path for a length-delimited field with a one-byte key, which covers all known fields except
        // the id.
        if let [key @ 0x08..=0x7f, rest @ ..] = self.rest
            && key & 7 == WireType::LengthDelimited as u8
        {
            self.rest = rest;
            return Ok(Some((u32::from(key >> 3), WireType::LengthDelimited)));
        }
        if self.rest.is_empty() { Ok(None) } else { self.any_key().map(Some) }
    }

    #[inline(never)]
    fn any_key(&mut self) -> Result<(u32, WireType), Malformed> {
        decode_key(&mut self.rest)
    }

    /// Reads the content of a length-delimited field.
    #[inline(always)]
    fn content(&mut self, tag: u32, wire_type: WireType) -> Result<&'a [u8], Malformed> {
        if let [len @ 0..=0x7f, rest @ ..] = self.rest
            && wire_type == WireType::LengthDelimited
            && let Some((content, rest)) = rest.split_at_checked(usize::from(*len))
        {
            self.rest = rest;
            return Ok(content);
        }
        self.long_content(tag, wire_type)
    }

    fn long_content(&mut self, tag: u32, wire_type: WireType) -> Result<&'a [u8], Malformed> {
        check_wire_type(WireType::LengthDelimited, wire_type)?;
        let before = self.rest;
        self.skip(tag, wire_type)?;
        let end = before.len() - self.rest.len();

        // `skip` has already validated this length.
        let len = decode_varint(&mut &before[..])? as usize;
        Ok(&before[end - len..end])
    }

    fn skip(&mut self, tag: u32, wire_type: WireType) -> Result<(), Malformed> {
        skip_field(wire_type, tag, &mut self.rest, DecodeContext::default())
    }
}

#[cfg(test)]
mod tests;
