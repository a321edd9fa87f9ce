//! Splits a prompt line into words like a shell, and points out likely mistakes.

use common::output::notice;

/// Splits a line into words. Warns if a backslash is dropped even though it escapes nothing special.
pub(crate) fn split(line: &str) -> Result<Vec<String>, &'static str> {
    let mistakes = Mistakes::find(line.trim_end());
    if mistakes.has_bare_return {
        return Err(
            r"CR line endings are not supported: convert them to LF or CRLF, for example with tr '\r' '\n'",
        );
    }
    if let Some(next) = mistakes.needlessly_escaped.map(char::escape_debug) {
        notice(&format!(
            r"warning: the backslash before `{next}` is dropped: write \\ to keep it, or use single quotes"
        ));
    }

    shlex::split(line).ok_or("missing closing quote")
}

/// Returns whether a line is complete: all its quotes are closed, and it does not end with a continuation
/// backslash.
pub(crate) fn is_complete(line: &str) -> bool {
    shlex::split(line).is_some()
}

/// Likely mistakes in the unquoted parts of a line.
#[derive(Debug, Default)]
struct Mistakes {
    /// The first character that is escaped with a backslash although it does not need to be.
    needlessly_escaped: Option<char>,
    has_bare_return: bool,
}

impl Mistakes {
    fn find(line: &str) -> Self {
        let mut mistakes = Self::default();
        let mut chars = line.chars();
        let mut quote = None;
        let mut starts_word = true;

        while let Some(c) = chars.next() {
            match (quote, c) {
                // The rest of the line is a comment.
                (None, '#') if starts_word => {
                    mistakes.has_bare_return |= chars.as_str().contains('\r');
                    break;
                }
                (None, '\\') => {
                    let next = chars.next().filter(|next| !next.is_whitespace() && !"\\'\"#".contains(*next));
                    mistakes.needlessly_escaped = mistakes.needlessly_escaped.or(next);
                }
                (None, '\r') => mistakes.has_bare_return = true,
                (None, '\'' | '"') => quote = Some(c),
                (Some('"'), '\\') => _ = chars.next(),
                (Some(open), _) if c == open => quote = None,
                _ => {}
            }
            starts_word = c.is_whitespace();
        }
        mistakes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_mistakes_only_outside_quotes() {
        for (line, expected) in [
            (r"put a\ b\\c C:\new\old", (Some('n'), false)),
            (r#"put 'C:\' "\"C:\new" # C:\new"#, (None, false)),
            (r"put a#\b", (Some('b'), false)),
            ("put a 'b\rc'", (None, false)),
            ("put a b\rstatus", (None, true)),
            ("# it's a comment\rstatus", (None, true)),
        ] {
            let mistakes = Mistakes::find(line);
            assert_eq!((mistakes.needlessly_escaped, mistakes.has_bare_return), expected, "{line:?}");
        }
    }
}
