//! Fits the table into a terminal. A column is either shown in full or hidden, so no number is ever
//! truncated.

use ratatui::style::Modifier;
use ratatui::text::{Line, Span};

/// The headings, each with a rank. In a narrow terminal, the columns with the highest ranks are hidden first.
const COLUMNS: [(&str, u8); 12] = [
    ("node", 0),
    ("address", 3),
    ("state", 1),
    ("latency", 2),
    ("history", 7),
    ("ping", 9),
    ("window", 11),
    ("queue", 4),
    ("missed", 5),
    ("refused", 6),
    ("wait", 8),
    ("dials", 10),
];

pub(super) type Row = [Span<'static>; COLUMNS.len()];

/// Returns the headings and rows as lines of at most `width` characters, and the headings of the hidden
/// columns.
pub(super) fn table(mut rows: Vec<Row>, width: usize) -> (Vec<Line<'static>>, Vec<&'static str>) {
    rows.insert(0, COLUMNS.map(|(heading, _)| Span::styled(heading, Modifier::BOLD)));

    let mut by_rank: Vec<_> = (0..COLUMNS.len()).collect();
    by_rank.sort_by_key(|column| COLUMNS[*column].1);

    // Each column's width includes one space after it. The last column needs no space, so allow one extra
    // character.
    let mut widths = [None; COLUMNS.len()];
    let mut remaining = width + 1;
    for column in by_rank {
        let needed = rows.iter().map(|row| row[column].width()).max().unwrap_or(0) + 1;
        if needed <= remaining {
            widths[column] = Some(needed);
            remaining -= needed;
        }
    }

    let line = |row: Row| {
        let cells = row.into_iter().zip(widths).filter_map(|(cell, width)| {
            let padding = Span::raw(" ".repeat(width? - cell.width()));
            Some([cell, padding])
        });
        let mut line: Line<'_> = cells.flatten().collect();
        line.spans.pop();
        line
    };

    let hidden =
        COLUMNS.iter().zip(widths).filter(|(_, width)| width.is_none()).map(|((heading, _), _)| *heading);
    (rows.into_iter().map(line).collect(), hidden.collect())
}
