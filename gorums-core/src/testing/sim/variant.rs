//! Distinguishes the messages of a method that carries a whole protocol, as is common in consensus libraries.
//!
//! `Debug` output is the only codec-independent way to see a message's variants. It prints structs and enum
//! variants in the same way, so a [`Variant`] contains the names of both. The names that differ between a
//! method's messages are the enum variants.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::payload::{self, Printers};

/// The maximum number of variants tracked per method. If a method appears to have more, the differences must
/// come from its data rather than from protocol steps.
const MAX_VARIANTS: usize = 64;

/// One kind of request that a method carries.
pub(super) struct Variant {
    /// The method and variant names, joined into a key for the nemesis's statistics.
    pub(super) topic: String,
    names: Vec<String>,
}

/// The variants that a run has seen so far, by method. `None` for a method that has only one kind of request.
#[derive(Clone, Default)]
pub(super) struct Variants(BTreeMap<String, Option<Vec<Arc<Variant>>>>);

impl Variants {
    /// Records and returns the variant of the request that starts with `head`. Returns `None` if the request
    /// is too long to decode, or does not implement `Debug`.
    pub(super) fn record(&mut self, printers: &Printers, method: &str, head: &[u8]) -> Option<Arc<Variant>> {
        if matches!(self.0.get(method), Some(None)) {
            return None;
        }

        let [printer, _] = printers.by_method.get(method)?;
        let text = printer.debug.as_ref()?(payload::whole_payload(head)?)?;
        let names = names(&text);

        if !self.0.contains_key(method) {
            // Decoding is slow, so keep decoding a method's requests only if they are likely to have
            // variants: the request is an enum, or the method is one-way or the only one in its service.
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

    /// Returns the method's short name, followed by the names that distinguish `variant` from the others seen
    /// so far, as in `Deliver/Paxos/Prepare`.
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

/// Extracts the type and variant names from `Debug` output, except for `Some` and `None`. Strings, lists and
/// maps are treated as data and skipped.
fn names(mut text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut skipped_depth = 0_usize;
    let mut follows_name = false;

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

/// Returns the length of the quoted string at the start of `text`.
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
    fn name_extraction_skips_strings_lists_and_maps() {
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
        fn extracted_names_are_capitalized_substrings(text in r#"[A-Ca_é"\\\[\]{}( ]{0,24}"#) {
            for name in names(&text) {
                prop_assert!(text.contains(name));
                prop_assert!(name.starts_with(char::is_uppercase));
            }
        }
    }
}
