//! One message as it came: where its parts are. Nothing is copied, and nothing is allocated for a usual one.
//!
//! Reads what [`Envelope`](super::Envelope) reads, and refuses what that refuses; the tests compare the two. A stream
//! reads some hundred thousand messages a second, and most of the fields of most of them are looked at once, or never.

mod usual;

use std::time::Duration;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::DecodeError as Malformed;
use prost::encoding::{DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field};
use tokio::time::Instant;
use tonic::Code;
use tonic::metadata::MetadataMap;

use super::envelope::{self, DecodeError};
use super::{RpcStatus, timeout};

/// What an entry counts for beyond its bytes, as a header in HTTP/2 (RFC 9113, 6.5.2).
const PER_ENTRY: usize = 32;

/// The numbers of the fields.
mod field {
    pub(super) const ID: u32 = 1;
    pub(super) const METHOD: u32 = 2;
    pub(super) const STATUS: u32 = 3;
    pub(super) const ENTRY: u32 = 4;
    pub(super) const PAYLOAD: u32 = 5;
    pub(super) const KEY: u32 = 1;
    pub(super) const VALUE: u32 = 2;
}

/// A message that was received. It borrows the received data, so only what is kept of it costs a reference count.
#[derive(Debug)]
pub(crate) struct Message<'a> {
    /// The received data of which `bytes` is a part.
    data: &'a Bytes,
    bytes: &'a [u8],
    id: u64,
    method: &'a [u8],
    payload: &'a [u8],
    status_code: Option<i32>,
    timeout: Option<Duration>,
    /// There are entries other than the timeout.
    has_metadata: bool,
    metadata_size: usize,
}

impl<'a> Message<'a> {
    /// Finds the parts of the message behind a prefix.
    #[inline]
    pub(crate) fn parse(bytes: &'a Bytes) -> Result<Self, DecodeError> {
        let mut message = Self::unread(bytes, bytes);
        message.read().map(|()| message)
    }

    /// A message that is a part of `data`, and has yet to be [read](Self::read).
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

    /// Finds the parts. Unlike [`parse`](Self::parse), this does not move the message.
    #[inline(always)]
    pub(crate) fn read(&mut self) -> Result<(), DecodeError> {
        if usual::read(self).is_none() {
            *self = Self::parse_any(self.data, self.bytes)?;
        }
        Ok(())
    }

    /// The id in the head of a message, of which the rest is missing. It is the first field, unless the peer writes fields in
    /// an order that no known encoder does.
    pub(crate) fn id_of_head(head: &[u8]) -> Option<u64> {
        let mut fields = Fields { rest: head };
        match fields.next() {
            Ok(Some((field::ID, WireType::Varint))) => decode_varint(&mut fields.rest).ok(),
            _ => None,
        }
    }

    /// The method in the head of a message, if it follows the id and is there in full.
    pub(crate) fn method_of_head(head: &[u8]) -> Option<&[u8]> {
        let mut fields = Fields { rest: head };
        let (tag, wire_type) = fields.next().ok()??;
        fields.skip(tag, wire_type).ok()?;
        let (tag, wire_type) = fields.next().ok()?.filter(|(tag, _)| *tag == field::METHOD)?;
        fields.content(tag, wire_type).ok()
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The method's name.
    pub(crate) fn method(&self) -> &'a str {
        std::str::from_utf8(self.method_bytes()).unwrap_or_default()
    }

    /// The method's name, which is known to be UTF-8.
    pub(crate) fn method_bytes(&self) -> &'a [u8] {
        self.method
    }

    /// The remaining time that the caller gives this request, if it says so.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// The deadline of a request that was `received` at this time.
    #[inline]
    pub(crate) fn deadline(&self, received: Instant) -> Option<Instant> {
        received.checked_add(self.timeout()?)
    }

    /// What the metadata counts for, deadline included: its bytes, and 32 for each entry.
    pub(crate) fn metadata_size(&self) -> usize {
        self.metadata_size
    }

    /// The status of an error reply, or of the end of a streaming call.
    #[cold]
    pub(crate) fn status(&self) -> Option<RpcStatus> {
        // Decoding the whole envelope would also allocate its entries, however many they are.
        let (mut fields, mut status) = (Fields { rest: self.bytes }, None::<RpcStatus>);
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

    /// The code of the [status](Self::status), which costs nothing to read.
    #[inline]
    pub(crate) fn status_code(&self) -> Option<Code> {
        self.status_code.map(Code::from_i32)
    }

    /// The request or the reply, encoded.
    #[inline(always)]
    pub(crate) fn payload(&self) -> Bytes {
        if self.payload.is_empty() {
            return Bytes::new();
        }
        // The same as `slice_ref`, which is not inlined and checks its bounds twice.
        let mut payload = self.data.clone();
        payload.advance(self.payload.as_ptr().addr() - self.data.as_ptr().addr());
        payload.truncate(self.payload.len());
        payload
    }

    /// The length on the wire, with the prefix.
    pub(crate) fn size(&self) -> usize {
        super::PREFIX + self.bytes.len()
    }

    /// All of the message, to be parsed again later.
    pub(crate) fn to_bytes(&self) -> Bytes {
        self.data.slice_ref(self.bytes)
    }

    /// All of the message, if it has metadata other than a deadline.
    #[inline]
    pub(crate) fn with_metadata(&self) -> Option<Bytes> {
        self.has_metadata.then(|| self.to_bytes())
    }

    /// The metadata in a message that was parsed before, without the deadline. Entries that HTTP would not allow are left out.
    pub(crate) fn metadata(bytes: &[u8]) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        Self::read_metadata(bytes, &mut metadata);
        metadata
    }

    /// Like [`metadata`](Self::metadata), but overwrites a map. The requests of a caller mostly have the same keys, which can then stay.
    ///
    /// Returns the keys of the entries that are left out.
    pub(crate) fn read_metadata<'b>(bytes: &'b [u8], metadata: &mut MetadataMap) -> Vec<&'b [u8]> {
        let (headers, mut entries): (&mut HeaderMap, _) = (metadata.as_mut(), Entry::all_of(bytes));
        if !headers
            .iter_mut()
            .all(|(key, value)| entries.next().is_some_and(|entry| entry.overwrite(key, value)))
        {
            headers.clear();
            entries = Entry::all_of(bytes);
        }
        let mut left_out = Vec::new();
        for Entry { key, value } in entries {
            if !envelope::append(headers, key, value) {
                left_out.push(key);
            }
        }
        left_out
    }

    /// Reads any message.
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
                    // If the field is repeated, its parts are merged.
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
                        // The first counts.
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
    /// The entries of a message, without its deadline.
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

    /// Gives a header the value of this entry. Returns false if it has another key, or HTTP would not allow the value.
    fn overwrite(&self, key: &HeaderName, value: &mut HeaderValue) -> bool {
        value.set_sensitive(false);
        self.key == key.as_str().as_bytes()
            && (self.value == value.as_bytes()
                || HeaderValue::from_bytes(self.value).map(|new| *value = new).is_ok())
    }

    #[inline]
    fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        usual::entry(bytes).map_or_else(|| Self::parse_any(bytes), Ok)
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

/// The fields of a protobuf message.
struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// The number and type of the next field, of which the content is to be taken then.
    #[inline(always)]
    fn next(&mut self) -> Result<Option<(u32, WireType)>, Malformed> {
        // As all fields have that are known.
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

    /// The content of a field that has a length.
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
        // It was read before.
        let len = decode_varint(&mut &before[..])? as usize;
        Ok(&before[end - len..end])
    }

    fn skip(&mut self, tag: u32, wire_type: WireType) -> Result<(), Malformed> {
        skip_field(wire_type, tag, &mut self.rest, DecodeContext::default())
    }
}

#[cfg(test)]
mod tests;
