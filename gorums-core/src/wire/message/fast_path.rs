//! The fast path for parsing messages in the form that gorums itself writes: an id, optionally followed by a
//! method, a timeout, metadata and a payload, in that order.

use super::{Entry, Message, PER_ENTRY, timeout};
use crate::wire::envelope::field_key;

/// The fixed part of a timeout entry, between the entry's length and the value's length.
const TIMEOUT: [u8; 15] = *b"\x0a\x0cgrpc-timeout\x12";

/// Parses `message` in place. Returns `None` if it is not in the expected form, although it may still be
/// valid.
#[inline(always)]
pub(super) fn read(message: &mut Message<'_>) -> Option<()> {
    let [field_key::ID, rest @ ..] = message.bytes else { return None };
    let (id, mut rest) = number(rest)?;
    message.id = id;

    if let [field_key::METHOD, len @ ..0x80, name @ ..] = rest {
        (message.method, rest) = name.split_at_checked(usize::from(*len))?;
        if !is_ascii(message.method) {
            return None;
        }
    }

    if let [field_key::ENTRY, len @ ..0x80, entry @ ..] = rest {
        let (entry, after) = entry.split_at_checked(usize::from(*len))?;
        let (key, [digits @ ..0x80, value @ ..]) = entry.split_first_chunk()? else { return None };
        if *key != TIMEOUT || usize::from(*digits) != value.len() {
            return None;
        }
        message.timeout = timeout::parse(value);
        message.metadata_size = entry.len() + PER_ENTRY;
        rest = after;
    }

    let content = loop {
        rest = match rest {
            [field_key::PAYLOAD, content @ ..] => break content,
            [] => return Some(()),
            _ => read_metadata_entry(message, rest)?,
        };
    };

    let (len, payload) = number(content)?;
    message.payload = payload;
    (len == payload.len() as u64).then_some(())
}

/// A faster `<[u8]>::is_ascii`. The standard version checks a slice as short as a method name one byte at a
/// time.
#[inline(always)]
fn is_ascii(bytes: &[u8]) -> bool {
    let Some(last) = bytes.last_chunk() else { return bytes.is_ascii() };
    let words = bytes.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word));
    let all_bits = words.fold(u64::from_ne_bytes(*last), |all, word| all | word);
    all_bits & u64::from_ne_bytes([0x80; 8]) == 0
}

/// Records a metadata entry other than the timeout, and returns the remaining bytes.
#[inline(always)]
fn read_metadata_entry<'a>(message: &mut Message<'_>, bytes: &'a [u8]) -> Option<&'a [u8]> {
    let (content, rest) = field(field_key::ENTRY, bytes)?;
    message.metadata_size += content.len() + PER_ENTRY;
    message.has_metadata = true;
    (entry(content)?.key != timeout::TIMEOUT.as_bytes()).then_some(rest)
}

/// Reads an entry that consists of exactly a key followed by a value.
pub(super) fn entry(bytes: &[u8]) -> Option<Entry<'_>> {
    let (key, rest) = field(field_key::ENTRY_KEY, bytes)?;
    let (value, rest) = field(field_key::ENTRY_VALUE, rest)?;
    rest.is_empty().then_some(Entry { key, value })
}

/// Reads a length-delimited field with the given `key`, and returns its content and the remaining bytes.
#[inline(always)]
fn field(key: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = number(bytes.strip_prefix(&[key])?)?;
    rest.split_at_checked(len.try_into().ok()?)
}

/// Reads a varint, and returns it along with the remaining bytes.
#[inline(always)]
fn number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    if let [number @ ..0x80, rest @ ..] = bytes {
        return Some((u64::from(*number), rest));
    }

    // If ten bytes are available, the loop needs no bounds checks.
    let (number, len) = match bytes.first_chunk::<10>() {
        Some(longest) => varint(longest),
        None => varint(bytes),
    }?;
    Some((number, bytes.get(len..)?))
}

/// Decodes a varint, and returns it along with its encoded length.
#[inline]
fn varint(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut number = 0;
    for (index, &byte) in bytes.iter().enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            // The tenth byte can contribute only one bit to a `u64`.
            return (index < 9 || byte < 2).then_some((number, index + 1));
        }
    }
    None
}
