//! Formats the start of an encoded message as a human-readable line.

use std::collections::BTreeMap;

use prost::encoding::decode_varint;

use super::trace::Message;
use crate::probe::Printer;

/// Longer payloads are truncated, to keep the trace readable.
const MAX_CHARACTERS: usize = 400;
/// Bytes nested more deeply than this are not parsed as a message.
const MAX_DEPTH: usize = 4;

/// The field numbers of [`Envelope`](crate::wire::Envelope) and its status.
mod field {
    pub(super) const METHOD: u64 = 2;
    pub(super) const STATUS: u64 = 3;
    pub(super) const PAYLOAD: u64 = 5;
    pub(super) const STATUS_CODE: u64 = 1;
    pub(super) const STATUS_MESSAGE: u64 = 2;
}

/// The printers for the messages of every method served in a run.
#[derive(Clone, Default)]
pub(super) struct Printers {
    /// Each method's request printer and reply printer, in that order.
    pub(super) by_method: BTreeMap<&'static str, [Printer; 2]>,
    /// Whether protobuf messages are also printed using `Debug`.
    pub(super) prefers_debug: bool,
}

impl Printers {
    /// Formats a message's content, with a leading space.
    pub(super) fn describe(&self, message: &Message) -> String {
        let printers = self.by_method.get(&*message.method);
        let mut printer = printers.map_or_default(|both| both[usize::from(message.is_reply)].clone());
        printer.debug.take_if(|_| printer.is_protobuf && !self.prefers_debug);
        describe(&message.head, message.len, &printer)
    }
}

/// Returns the full method name of the message that starts with `head`.
pub(super) fn method(mut head: &[u8]) -> String {
    while let Some(field) = next_field(&mut head) {
        if let (field::METHOD, Value::Bytes(name, _)) = field {
            return String::from_utf8_lossy(name).into_owned();
        }
    }
    String::new()
}

/// Returns the payload of the message that starts with `head`, or `None` if the payload is truncated.
pub(super) fn whole_payload(mut head: &[u8]) -> Option<&[u8]> {
    while !head.is_empty() {
        match next_field(&mut head)? {
            (_, Value::Bytes(_, false)) => return None,
            (field::PAYLOAD, Value::Bytes(payload, true)) => return Some(payload),
            _ => {}
        }
    }
    Some(&[])
}

/// Formats the content of a `len`-byte message that starts with `head`.
fn describe(head: &[u8], len: usize, printer: &Printer) -> String {
    let mut body = String::new();
    for (number, value) in fields(head).0 {
        match (number, value) {
            (field::STATUS, Value::Bytes(bytes, _)) => body = format!(" {}", status(bytes)),
            (field::PAYLOAD, Value::Bytes(bytes, is_whole)) => {
                let debug = printer.debug.as_ref().filter(|_| is_whole).and_then(|debug| debug(bytes));
                let raw = || if printer.is_protobuf { message(bytes, is_whole) } else { escaped(bytes) };
                body = format!(" {}", debug.unwrap_or_else(raw));
            }
            _ => {}
        }
    }

    let body = shortened(&body, MAX_CHARACTERS);
    if len > head.len() { format!("{body} [{len} bytes]") } else { body }
}

pub(super) fn shortened(text: &str, characters: usize) -> String {
    text.char_indices()
        .nth(characters)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

fn status(bytes: &[u8]) -> String {
    let mut code = tonic::Code::Ok;
    let mut text = String::new();
    for (number, value) in fields(bytes).0 {
        match (number, value) {
            (field::STATUS_CODE, Value::Number(number)) => code = tonic::Code::from(number as i32),
            (field::STATUS_MESSAGE, Value::Bytes(bytes, _)) => {
                text = format!(": {}", String::from_utf8_lossy(bytes));
            }
            _ => {}
        }
    }

    if code == tonic::Code::Ok { "(end of stream)".to_owned() } else { format!("{code:?}{text}") }
}

/// Formats a payload as `protoc --decode_raw` would, falling back to escaped bytes.
fn message(bytes: &[u8], is_whole: bool) -> String {
    nested(bytes, is_whole, 0).unwrap_or_else(|| escaped(bytes))
}

/// Formats the bytes as a protobuf message, or returns `None` if they are not one.
fn nested(bytes: &[u8], is_whole: bool, depth: usize) -> Option<String> {
    let (fields, ends_cleanly) = fields(bytes);
    if depth > MAX_DEPTH || (is_whole && !ends_cleanly) || (fields.is_empty() && !bytes.is_empty()) {
        return None;
    }

    let show = |(number, value)| match value {
        Value::Number(value) => format!("{number}: {value}"),
        Value::Bytes(bytes, is_whole) => {
            let is_text = !String::from_utf8_lossy(bytes).chars().any(char::is_control);
            let inner = if is_text { None } else { nested(bytes, is_whole, depth + 1) };
            format!("{number}: {}", inner.unwrap_or_else(|| escaped(bytes)))
        }
    };
    Some(format!("{{{}}}", fields.into_iter().map(show).collect::<Vec<_>>().join(", ")))
}

fn escaped(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => format!("{text:?}"),
        _ => format!("b\"{}\"", bytes.escape_ascii()),
    }
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    /// A length-delimited value, and whether it is complete.
    Bytes(&'a [u8], bool),
}

/// Parses the protobuf fields at the start of `bytes`. Also returns whether the fields span exactly the whole
/// input.
fn fields(mut bytes: &[u8]) -> (Vec<(u64, Value<'_>)>, bool) {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let Some(field) = next_field(&mut bytes) else { return (fields, false) };
        fields.push(field);
    }

    let is_cut_off = matches!(fields.last(), Some((_, Value::Bytes(_, false))));
    (fields, !is_cut_off)
}

fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    use prost::encoding::WireType;

    let key = decode_varint(bytes).ok().filter(|key| key >> 3 > 0)?;
    let mut fixed = |len: usize| {
        let value = bytes.split_off(..len)?.iter().rfold(0, |value, byte| value << 8 | u64::from(*byte));
        Some(Value::Number(value))
    };

    let value = match WireType::try_from(key & 7).ok()? {
        WireType::SixtyFourBit => fixed(8)?,
        WireType::ThirtyTwoBit => fixed(4)?,
        WireType::Varint => Value::Number(decode_varint(bytes).ok()?),
        WireType::LengthDelimited => {
            let len = usize::try_from(decode_varint(bytes).ok()?).ok()?;
            let content = bytes.split_off(..len.min(bytes.len()))?;
            Value::Bytes(content, content.len() == len)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((key >> 3, value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn formats_payloads_by_field_number_or_as_bytes() {
        assert_eq!(message(b"\x0a\x02hi\x10\x07\x1a\x02\x08\x01", true), r#"{1: "hi", 2: 7, 3: {1: 1}}"#);
        assert_eq!(message(b"\x0a\x09cut", false), r#"{1: "cut"}"#);
        assert_eq!(message(b"\x0a\x09cut", true), r#"b"\n\tcut""#);
        assert_eq!(message(b"\x00\xff", true), r#"b"\x00\xff""#);
    }

    proptest! {
        #[test]
        fn label_length_is_bounded_for_arbitrary_bytes(head in proptest::collection::vec(any::<u8>(), 0..256)) {
            let printer = Printer { is_protobuf: true, ..Printer::default() };
            prop_assert!(describe(&head, head.len(), &printer).chars().count() <= MAX_CHARACTERS + 1);
        }
    }
}
