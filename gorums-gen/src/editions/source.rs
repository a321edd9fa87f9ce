//! Rewrites the source of an editions file so that protox can parse it. Line numbers are preserved.

/// Replaces a file's `edition` statement with `syntax = "proto3"`, or returns `None` if it declares no
/// supported edition.
///
/// protox does not support editions, but their grammar is almost the same as proto3's.
pub(crate) fn as_proto3(source: &str) -> Option<String> {
    let start = first_statement(source);
    let (statement, rest) = source.get(start..)?.split_once(';')?;
    let (keyword, value) = statement.split_once('=')?;
    let edition = value.trim().trim_matches(['"', '\'']);

    let is_supported = keyword.trim() == "edition" && matches!(edition, "2023" | "2024");
    is_supported.then(|| {
        // Keep the statement's line breaks, so that error messages report the right lines.
        let lines = "\n".repeat(statement.matches('\n').count());
        format!("{}syntax = \"proto3\"{lines};{rest}", &source[..start])
    })
}

/// Converts the output of [`as_proto3`] to proto2 grammar. This is needed for files with default values,
/// unquoted reserved names, `import option`, `export` or `local`.
pub(crate) fn as_proto2(source: &str) -> String {
    let (gaps, tokens): (Vec<_>, Vec<_>) = tokens(source).unzip();
    let mut output = String::new();
    // One entry per open brace, which says whether the fields in that scope need a label.
    let mut scopes = Vec::new();
    // The index of the current statement's first token.
    let mut start = 0;
    // The nesting depth of the square brackets around field options.
    let mut brackets = 0;

    for (at, (gap, &token)) in gaps.iter().zip(&tokens).enumerate() {
        output.push_str(gap);
        let has_labels = scopes.last() == Some(&true);
        match (at - start, &tokens[start..]) {
            (2, ["syntax", ..]) if start == 0 => output.push_str("\"proto2\""),
            (1, ["import", "option", ..]) => {}
            (0, ["export" | "local", "message" | "enum", _, "{", ..]) => start += 1,
            (1.., ["reserved", first, ..]) if is_name(first) && is_name(token) => {
                output.extend(["\"", token, "\""]);
            }
            (0, statement) if has_labels && lacks_label(statement) => output.extend(["optional ", token]),
            _ => output.push_str(token),
        }

        match token {
            "[" => brackets += 1,
            "]" => brackets -= 1,
            "{" if brackets == 0 => {
                scopes.push(matches!(tokens[start..at], ["message" | "extend", name, ..] if name != ":"));
            }
            "}" if brackets == 0 => drop(scopes.pop()),
            _ => {}
        }
        if brackets == 0 && matches!(token, "{" | "}" | ";") {
            start = at + 1;
        }
    }

    output
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_' || c == '.')
}

/// Returns whether a statement in a message is a field that would need a label in proto2.
fn lacks_label(statement: &[&str]) -> bool {
    const KEYWORDS: [&str; 8] =
        ["enum", "extend", "extensions", "message", "oneof", "option", "repeated", "reserved"];
    matches!(statement, [first, second, ..] if is_name(first) && !KEYWORDS.contains(first) && *second != "<")
}

/// Splits the source into words, strings and punctuation, each paired with the whitespace and comments that
/// precede it.
fn tokens(mut source: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let (gap, rest) = source.split_at(first_statement(source));
        let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '.';
        let end = match rest.chars().next()? {
            quote @ ('"' | '\'') => {
                // Start in the escaped state, so that the opening quote is not mistaken for the closing
                // quote.
                let mut is_escaped = true;
                let closes = |c| {
                    let closes = c == quote && !is_escaped;
                    is_escaped = c == '\\' && !is_escaped;
                    closes
                };
                rest.find(closes).map(|end| end + 1)
            }
            first if is_word(first) => rest.find(|c| !is_word(c)),
            mark => Some(mark.len_utf8()),
        };

        let token;
        (token, source) = rest.split_at(end.unwrap_or(rest.len()));
        Some((gap, token))
    })
}

/// Returns the offset just past any leading whitespace and comments.
fn first_statement(source: &str) -> usize {
    let mut rest = source;
    loop {
        rest = rest.trim_start_matches('\u{feff}').trim_start();
        let comment_end = if rest.starts_with("//") {
            rest.find('\n').map(|end| end + 1)
        } else if rest.starts_with("/*") {
            rest.find("*/").map(|end| end + 2)
        } else {
            None
        };
        match comment_end {
            Some(end) => rest = &rest[end..],
            None => return source.len() - rest.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_edition_after_comments() {
        let source = "// edition = \"1\";\n/* a\n */\nedition = \"2023\";\nmessage M {}\n";
        let proto3 = "// edition = \"1\";\n/* a\n */\nsyntax = \"proto3\";\nmessage M {}\n";
        assert_eq!(as_proto3(source).as_deref(), Some(proto3));
    }

    #[test]
    fn preserves_line_numbers() {
        let source = as_proto3("edition\n=\n'2024';\nmessage M {}\n");
        assert_eq!(source.as_deref(), Some("syntax = \"proto3\"\n\n;\nmessage M {}\n"));
    }

    proptest::proptest! {
        #[test]
        fn malformed_source_keeps_its_line_count(source in r#"(message |local |reserved |//|/\*|[a-c{};=\[\]"'\\é \n]){0,40}"#) {
            let source = format!("{source}\nend");
            assert_eq!(as_proto2(&source).lines().count(), source.lines().count());
        }
    }

    #[test]
    fn ignores_files_without_a_supported_edition() {
        for source in ["", "syntax = \"proto3\";", "edition = \"2099\";", "/* open", "édition=';"] {
            assert_eq!(as_proto3(source), None, "{source}");
        }
    }
}
