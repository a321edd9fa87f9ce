//! Escapes text that a peer may control, so that it cannot forge log lines or send commands to a terminal.

use std::fmt::{self, Display, Write};

/// Displays a value with its control characters escaped, as in `\n`. Backslashes are left unchanged, so
/// nested errors are escaped only once.
pub(crate) struct OneLine<T>(pub(crate) T);

impl<T: Display> Display for OneLine<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.to_string().chars().try_for_each(|character| {
            if needs_escape(character) {
                write!(f, "{}", character.escape_default())
            } else {
                f.write_char(character)
            }
        })
    }
}

/// Returns whether `character` is a control character, a Unicode line or paragraph separator, or a text
/// direction override.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
