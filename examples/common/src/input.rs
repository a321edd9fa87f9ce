//! Values from files and stdin, and lines from a prompt.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Whether the name of a file stands for stdin or stdout.
pub fn is_standard_stream(file: &Path) -> bool {
    file == Path::new("-")
}

/// Reads the bytes of a file, or of stdin for `-`.
///
/// # Errors
///
/// The file cannot be read, or has more than `limit_mib` MiB. The rest is not read.
pub fn read_value(file: &Path, limit_mib: u64) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if is_standard_stream(file) { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let (limit, mut value) = (limit_mib << 20, Vec::new());
    if source.take(limit + 1).read_to_end(&mut value)? as u64 > limit {
        return Err(io::Error::other(format!("it is longer than {limit_mib} MiB, the limit for a value")));
    }
    Ok(value)
}

/// Splits what a prompt has read, which has several lines after a paste. A line goes on after a newline until it `is_complete`,
/// as within quotes. Blank lines are left out, and so are [copied prompts](without_prompt).
pub fn pasted_lines(text: &str, is_complete: impl Fn(&str) -> bool) -> Vec<&str> {
    let (mut lines, mut start) = (Vec::new(), 0);
    for (end, _) in text.match_indices('\n') {
        if is_complete(&text[start..end]) {
            lines.push(without_prompt(&text[start..end]));
            start = end + 1;
        }
    }
    lines.push(without_prompt(&text[start..]));
    lines.retain(|line| !line.trim().is_empty());
    lines
}

/// Removes the `> ` from a line that was copied from a README or a terminal. No command begins with `>`.
pub fn without_prompt(mut line: &str) -> &str {
    while let Some(command) = line.trim_start().strip_prefix('>') {
        line = command.trim_start();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paste_is_split_outside_of_quotes() {
        for (text, expected) in [
            ("", &[][..]),
            ("a", &["a"]),
            ("a\n \n é\n", &["a", " é"]),
            ("a 'b\n\nc'\nd", &["a 'b\n\nc'", "d"]),
            ("> a > b\n>\n  >c\n> > 'd\n> e'", &["a > b", "c", "'d\n> e'"]),
            ("a\n'b\nc\n", &["a", "'b\nc\n"]),
        ] {
            assert_eq!(pasted_lines(text, |line| line.matches('\'').count() % 2 == 0), expected);
        }
    }
}
