//! Output of results to stdout or files. All other messages go to stderr.

mod csv;
mod json;
mod table;

use std::path::Path;

use anyhow::{Context, Result};

pub(crate) use self::table::{Style, number, table};
use crate::args::{Axis, OutputArgs};
use crate::plan::Row;
use crate::plot;
use crate::setup::Kind;
use crate::stdout::print;

/// Writes the results in the formats that `output` selects. If `axis` is given, plots are drawn against it.
pub(crate) fn emit(rows: &[Row], axis: Option<Axis>, baseline: Kind, output: &OutputArgs) -> Result<()> {
    if let Some(file) = &output.json {
        write(file, &json::json(rows)?)?;
    }
    if let Some(file) = &output.csv {
        write(file, &csv::csv(rows)?)?;
    }
    if let Some(directory) = &output.svg {
        plot::draw(rows, axis, baseline, directory)?;
    }

    let is_stdout_taken =
        [&output.json, &output.csv].into_iter().flatten().any(|file| file == Path::new("-"));
    if !is_stdout_taken {
        let style = if output.markdown { Style::Markdown } else { Style::Terminal };
        print(&table(rows, baseline, style))?;
    }
    Ok(())
}

fn write(file: &Path, text: &str) -> Result<()> {
    if file == Path::new("-") {
        return print(text);
    }
    std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}
