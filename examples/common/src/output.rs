//! Program output. Results go to stdout, and everything else goes to stderr. The exit code says how
//! the command ended.
//!
//! Unlike `println!`, these functions do not panic when stdout is closed, as in `storage status | head -0`.

mod exit;

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::OnceLock;

use comfy_table::{ContentArrangement, Table, presets};

pub use self::exit::{Exit, finish};

/// The first error that occurred while writing a result.
static FAILURE: OnceLock<ErrorKind> = OnceLock::new();

/// Writes a line of a command's result to stdout. Does nothing once a result [has failed](has_failed).
pub fn result(line: &str) {
    result_to(io::stdout(), line.as_bytes());
}

/// Like [`result`], but writes through `stdout`, which may be a wrapper that strips colours.
pub fn result_to(stdout: impl Write, line: &[u8]) {
    if !has_failed()
        && let Err(error) = write_line(stdout, line)
    {
        FAILURE.get_or_init(|| error.kind());
    }
}

/// Writes the confirmation of a change to stdout. A write error is reported, but does not fail the command,
/// because the change has already been made.
pub fn done(line: &str) {
    let _ = write_line(io::stdout(), line.as_bytes());
}

fn write_line(mut stdout: impl Write, line: &[u8]) -> io::Result<()> {
    let written = stdout.write_all(&[line, b"\n"].concat()).and_then(|()| stdout.flush());
    if let Err(error) = &written
        && error.kind() != ErrorKind::BrokenPipe
    {
        notice(&format!("error: cannot write to stdout: {error}"));
    }
    written
}

/// Returns whether writing a result has failed, in which case there is no point in continuing.
pub fn has_failed() -> bool {
    FAILURE.get().is_some()
}

/// Like [`has_failed`], but returns false if the reader closed the pipe, as `head` does when it has read
/// enough.
pub fn is_result_lost() -> bool {
    FAILURE.get().is_some_and(|kind| *kind != ErrorKind::BrokenPipe)
}

/// Writes a line to stderr.
pub fn notice(line: &str) {
    // If writing to stderr fails, there is nowhere left to report the error.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Returns the terminal's width in columns, or 80 if it is unknown.
pub fn width() -> u16 {
    terminal_size::terminal_size().map_or(80, |(width, _)| width.0.max(1))
}

/// Formats rows as a table with aligned columns. On a narrow terminal, the gaps between columns shrink first,
/// and then long cells wrap.
pub fn table<R: AsRef<[String]>>(rows: &[R]) -> String {
    table_within(rows, io::stdout().is_terminal().then(width))
}

fn table_within<R: AsRef<[String]>>(rows: &[R], width: Option<u16>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(rows.iter().map(AsRef::as_ref));

    let needed: usize = table.column_max_content_widths().iter().map(|width| usize::from(*width) + 2).sum();
    let mut gap = 2;
    if let Some(width) = width.filter(|width| needed > usize::from(*width) + 2) {
        gap = 1;
        // Allow one extra gap in the width, because the padding after the last column is trimmed.
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width.saturating_add(gap));
    }

    for column in table.column_iter_mut() {
        column.set_padding((0, gap));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_longest_cell() {
        let rows = [vec!["node", "state"], vec!["1", "é"], vec!["12345", "", "more"]];
        let rows = rows.map(|row| row.into_iter().map(str::to_owned).collect::<Vec<_>>());

        assert_eq!(table(&rows), "node   state\n1      é\n12345         more");
        assert_eq!(table::<Vec<_>>(&[]), "");
    }

    #[test]
    fn table_shrinks_to_fit_terminal() {
        let rows = [["1", "no connection", "7"].map(str::to_owned)];
        assert_eq!(table_within(&rows, Some(19)), "1  no connection  7");
        assert_eq!(table_within(&rows, Some(17)), "1 no connection 7");
        assert_eq!(table_within(&rows, Some(14)), "1 no         7\n  connection");
    }
}
