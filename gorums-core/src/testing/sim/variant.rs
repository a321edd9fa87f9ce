//! Tells apart the messages of a method that carries a whole protocol, as consensus libraries have one.
//!
//! Only `Debug` shows the variants of a message with any codec. It prints a struct and a variant alike, so a [`Variant`] has the names
//! of both. Those in which the messages of a method differ are the names of variants.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::payload::{self, Printers};

/// Further variants of a method are not told apart. So many come from data, and not from the steps of a protocol.
const MAX_VARIANTS: usize = 64;

/// One kind of request of a method.
pub(super) struct Variant {
    /// The method and the names, as a key for the statistics of the nemesis.
    pub(super) topic: String,
    names: Vec<String>,
}

/// The variants that a run has seen so far, by method. `None` for a method that has only one kind of request.
#[derive(Clone, Default)]
pub(super) struct Variants(BTreeMap<String, Option<Vec<Arc<Variant>>>>);

impl Variants {
    /// The variant of the request that starts with `head`. `None` if it is too long to decode, or has no `Debug`.
    pub(super) fn record(&mut self, printers: &Printers, method: &str, head: &[u8]) -> Option<Arc<Variant>> {
        if matches!(self.0.get(method), Some(None)) {
            return None;
        }
        let [printer, _] = printers.by_method.get(method)?;
        let text = printer.debug.as_ref()?(payload::whole_payload(head)?)?;
        let names = names(&text);
        if !self.0.contains_key(method) {
            // Decoding takes time, so the two-way methods of a larger service are only decoded if their request is an enum.
            let is_enum = names.first().is_some_and(|first| {
                text.starts_with(first)
                    && !printer.type_name.split(|c| !is_in_word(c)).any(|word| word == *first)
            });
            let may_vary = is_enum || printer.is_one_way || is_only_method(printers, method);
            self.0.insert(method.to_owned(), may_vary.then(Vec::new));
        }
        let seen = self.0.get_mut(method)?.as_mut()?;
        if seen.len() < MAX_VARIANTS && seen.iter().all(|variant| variant.names != names) {
            let topic = format!("{method} {}", names.join(" "));
            seen.push(Arc::new(Variant {
                topic,
                names: names.iter().map(|name| (*name).to_owned()).collect(),
            }));
        }
        seen.iter().find(|variant| variant.names == names).cloned()
    }

    /// The short name of a method, and the names in which `variant` differs from the others so far, as in `Deliver/Paxos/Prepare`.
    pub(super) fn name(&self, method: &str, variant: Option<&Variant>) -> String {
        let mut parts = vec![method.rsplit('.').next().unwrap_or_default()];
        if let (Some(Variant { names, .. }), Some(Some(seen))) = (variant, self.0.get(method)) {
            let differs_first_at = |index: usize| {
                let mut others = seen.iter().map(|other| &other.names);
                others.any(|other| other.starts_with(&names[..index]) && other.get(index) != names.get(index))
            };
            parts.extend(
                (0..names.len()).filter(|index| differs_first_at(*index)).map(|index| &*names[index]),
            );
        }
        parts.join("/")
    }
}

fn is_only_method(printers: &Printers, method: &str) -> bool {
    let service = |method| str::rsplit_once(method, '.').map(|(service, _)| service);
    printers.by_method.keys().filter(|other| service(other) == service(method)).count() == 1
}

/// The names of types and variants in a `Debug`, except for those of `Option`. Strings, lists and maps are data, and are skipped.
fn names(mut text: &str) -> Vec<&str> {
    let (mut names, mut skipped_depth, mut follows_name) = (Vec::new(), 0_usize, false);
    while let Some(first) = text.chars().next() {
        let len = match first {
            '"' => string_len(text),
            _ if is_in_word(first) => text.find(|c| !is_in_word(c)).unwrap_or(text.len()),
            _ => first.len_utf8(),
        };
        let token;
        (token, text) = text.split_at(len);
        match first {
            ' ' => continue,
            '{' if follows_name && skipped_depth == 0 => {}
            '[' | '{' => skipped_depth += 1,
            ']' | '}' => skipped_depth = skipped_depth.saturating_sub(1),
            'A'..='Z' if skipped_depth == 0 && !matches!(token, "Some" | "None") => names.push(token),
            _ => {}
        }
        follows_name = first.is_ascii_uppercase();
    }
    names
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The length of the quoted string at the start of `text`.
fn string_len(text: &str) -> usize {
    let mut is_escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return index + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_leave_out_data() {
        for (text, expected) in [
            ("Paxos(Packet { to: 2, body: Prepare { n: 1 } })", &["Paxos", "Packet", "Prepare"][..]),
            (
                "Envelope { kind: Some(Vote(Ballot { n: 0xAB })), next: None }",
                &["Envelope", "Vote", "Ballot"],
            ),
            (r#"Put { key: "A \" [ B\\", log: [Cas { at: [1] }], by: {1: Up}, sync: Now }"#, &["Put", "Now"]),
            ("msg_type: MsgAppend to: 2 entries {entry_type: EntryConfChange}", &["MsgAppend"]),
        ] {
            assert_eq!(names(text), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_has_only_names_that_are_in_it(text in r#"[A-Ca_é"\\\[\]{}( ]{0,24}"#) {
            prop_assert!(names(&text).iter().all(|name| text.contains(name) && name.starts_with(char::is_uppercase)));
        }
    }
}
