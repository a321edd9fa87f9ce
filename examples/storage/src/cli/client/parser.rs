//! Splits a line into commands and words, handling quotes and backslashes. Also parses node selections.

use std::fmt;

use crate::cli::args;

/// A line, split into commands and words.
#[derive(Debug, Default)]
pub(crate) struct Line {
    /// The commands on the line. There is always at least one, but it may be empty.
    pub(crate) commands: Vec<Vec<Word>>,
    /// The quote or escape that is still open at the end of the line.
    pub(crate) open: Option<Open>,
    /// The first character that was escaped unnecessarily. The user probably meant a literal backslash.
    pub(crate) needlessly_escaped: Option<char>,
    /// Whether a carriage return appears between words, where it was probably meant to end a line.
    pub(crate) has_bare_return: bool,
}

/// A word, without its quotes and backslashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Word {
    pub(crate) text: String,
    /// The word's byte offset in the line.
    pub(crate) start: usize,
}

/// An unterminated quote or escape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Open {
    Quote(char),
    Escape,
}

impl fmt::Display for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quote(quote) => write!(f, "missing closing {quote}"),
            Self::Escape => {
                f.write_str("trailing \\ at the end of the line; use \\\\ for a literal backslash")
            }
        }
    }
}

impl Line {
    /// Splits a line at whitespace and semicolons, unless they are quoted or follow a backslash. A backslash
    /// escapes the next character, even within single or double quotes.
    pub(crate) fn split(line: &str) -> Self {
        let mut tokenizer = Tokenizer::default();
        for (at, c) in line.char_indices() {
            tokenizer.feed(at, c);
        }
        tokenizer.end()
    }
}

#[derive(Default)]
struct Tokenizer {
    commands: Vec<Vec<Word>>,
    command: Vec<Word>,
    word: Option<Word>,
    quote: Option<char>,
    escaped: bool,
    needlessly_escaped: Option<char>,
    has_bare_return: bool,
}

impl Tokenizer {
    fn feed(&mut self, at: usize, c: char) {
        if self.escaped {
            self.escaped = false;
            let is_special = self.quote.map_or(c.is_whitespace() || ";'\"".contains(c), |quote| c == quote);
            if !is_special && c != '\\' {
                self.needlessly_escaped.get_or_insert(c);
            }
            self.word(at).push(c);
            return;
        }

        match (self.quote, c) {
            (_, '\\') => {
                self.escaped = true;
                self.word(at);
            }
            (Some(quote), _) if c == quote => self.quote = None,
            (None, '\'' | '"') => {
                self.quote = Some(c);
                self.word(at);
            }
            (None, ';') => self.end_command(),
            (None, _) if c.is_whitespace() => {
                self.has_bare_return |= c == '\r';
                self.end_word();
            }
            _ => self.word(at).push(c),
        }
    }

    /// Returns the current word's text, starting a new word at offset `at` if necessary.
    fn word(&mut self, at: usize) -> &mut String {
        &mut self.word.get_or_insert_with(|| Word { text: String::new(), start: at }).text
    }

    fn end_word(&mut self) {
        self.command.extend(self.word.take());
    }

    fn end_command(&mut self) {
        self.end_word();
        self.commands.push(std::mem::take(&mut self.command));
    }

    fn end(mut self) -> Line {
        self.end_command();
        let open = if self.escaped { Some(Open::Escape) } else { self.quote.map(Open::Quote) };
        let Self { commands, needlessly_escaped, has_bare_return, .. } = self;
        Line { commands, open, needlessly_escaped, has_bare_return }
    }
}

/// Parses a selection from `ids`, and returns it in ascending order. `a:b` selects the inclusive range from
/// `a` to `b`, where either bound may be omitted. `a,b,c` selects exactly the listed nodes.
pub(crate) fn node_selection(text: &str, ids: &[u32]) -> Result<Vec<u32>, String> {
    if let Some((first, last)) = text.split_once(':') {
        let bound = |text: &str, default| if text.is_empty() { Ok(default) } else { args::id(text) };
        let chosen = bound(first, 0)?..=bound(last, u32::MAX)?;
        let chosen: Vec<_> = ids.iter().copied().filter(|id| chosen.contains(id)).collect();
        return if chosen.is_empty() {
            Err(format!("no nodes match `{text}`: expected a range of the form first:last"))
        } else {
            Ok(chosen)
        };
    }

    let mut chosen = text.split(',').map(|text| node_id(text, ids)).collect::<Result<Vec<_>, _>>()?;
    chosen.sort_unstable();
    match chosen.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("node {} appears twice in `{text}`", pair[0])),
        None => Ok(chosen),
    }
}

/// Parses a node id, which must be one of `ids`.
pub(crate) fn node_id(text: &str, ids: &[u32]) -> Result<u32, String> {
    let id = args::id(text)?;
    if ids.contains(&id) {
        return Ok(id);
    }
    let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
    Err(format!("there is no node {id}; the nodes are {}", ids.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn words(line: &str) -> Vec<Vec<String>> {
        let line = Line::split(line);
        assert_eq!(line.open, None);
        line.commands.into_iter().map(|words| words.into_iter().map(|word| word.text).collect()).collect()
    }

    #[test]
    fn splits_words_and_handles_quotes() {
        for (line, expected) in [
            ("qc read foo", &["qc", "read", "foo"][..]),
            ("  qc\tread   foo ", &["qc", "read", "foo"]),
            ("cfg 0,2 write foo 'bar baz'", &["cfg", "0,2", "write", "foo", "bar baz"]),
            (r#"write k """#, &["write", "k", ""]),
            ("write '' k", &["write", "", "k"]),
            (r#"'it'"'"'s' one"#, &["it's", "one"]),
            (r"it\'s one\ word", &["it's", "one word"]),
            (r#""a \"quote\"" '\'' "'" '"' \\"#, &["a \"quote\"", "'", "'", "\"", "\\"]),
            (r"a\;b ';' c", &["a;b", ";", "c"]),
            ("", &[]),
            (" \t ", &[]),
        ] {
            assert_eq!(words(line), [expected], "{line}");
        }
    }

    #[test]
    fn semicolons_separate_commands() {
        assert_eq!(words("nodes; qc read a;exit"), [&["nodes"][..], &["qc", "read", "a"], &["exit"]]);
        let empty: [&str; 0] = [];
        assert_eq!(words(";a;"), [&empty[..], &["a"], &empty]);
    }

    #[test]
    fn words_record_their_byte_offsets() {
        let line = Line::split("é 'b c'; d");
        let starts: Vec<_> = line.commands.iter().flatten().map(|word| word.start).collect();
        assert_eq!(starts, [0, 3, 10]);
    }

    #[test]
    fn reports_unterminated_quotes_and_escapes() {
        for (line, open) in [
            ("a 'b", Open::Quote('\'')),
            ("a \"b'", Open::Quote('"')),
            ("a\\", Open::Escape),
            ("'a\\", Open::Escape),
            ("'a\\'", Open::Quote('\'')),
        ] {
            assert_eq!(Line::split(line).open, Some(open), "{line}");
        }
    }

    #[test]
    fn parses_node_ranges_and_lists() {
        for (text, expected) in [
            ("1:3", &[1, 2, 3][..]),
            (":2", &[1, 2]),
            ("3:", &[3, 7]),
            (":", &[1, 2, 3, 7]),
            ("0:1", &[1]),
            ("7", &[7]),
            ("2,1", &[1, 2]),
        ] {
            assert_eq!(node_selection(text, &[1, 2, 3, 7]).as_deref(), Ok(expected), "{text}");
        }

        for text in ["", ",", "4", "0", "1,1", "3:1", "4:6", "8:", "-1", "a", "1:b", "1:2:3", "1,", "1 ,2"] {
            assert!(node_selection(text, &[1, 2, 3, 7]).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(line in ".*", ids in proptest::collection::vec(0..9_u32, 0..4)) {
            let parsed = Line::split(&line);
            prop_assert!(!parsed.commands.is_empty());
            for word in parsed.commands.iter().flatten() {
                prop_assert!(line.is_char_boundary(word.start));
            }
            let _ = node_selection(&line, &ids);
        }

        #[test]
        fn quoted_text_stays_one_word(texts in proptest::collection::vec(".*", 1..5)) {
            let quote = |text: &String| format!("'{}'", text.replace('\\', r"\\").replace('\'', r"\'"));
            let line: Vec<_> = texts.iter().map(quote).collect();
            prop_assert_eq!(words(&line.join(" ")), [texts]);
        }

        #[test]
        fn selection_is_sorted_and_contains_only_known_nodes(text in "[0-9:,]{0,8}", count in 1..9_u32) {
            let ids: Vec<_> = (1..=count).collect();
            if let Ok(chosen) = node_selection(&text, &ids) {
                prop_assert!(!chosen.is_empty());
                prop_assert!(chosen.is_sorted_by(|a, b| a < b));
                prop_assert!(chosen.iter().all(|id| ids.contains(id)));
            }
        }
    }
}
