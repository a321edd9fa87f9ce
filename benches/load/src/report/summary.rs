//! Compact tables for the page, with one row per cell and figure, and one column per contender.

use std::fmt::Write;

use crate::conditions::Conditions;
use crate::describe::differences;
use crate::output::number;
use crate::plan::Row;
use crate::sample::Sample;
use crate::setup::Setup;

/// A figure to show in a table: its name, its number of decimal places, and a function that computes its
/// value. A value of NaN leaves the table cell empty.
#[derive(Clone, Copy)]
pub(super) struct Metric(&'static str, usize, fn(&Sample) -> f64);

pub(super) const RATE: Metric = Metric("calls/s", 0, |sample| sample.calls_per_s);
pub(super) const MEDIAN_US: Metric = Metric("median, µs", 0, |sample| sample.latency.p50);
pub(super) const TAIL_US: Metric = Metric("p99, µs", 0, |sample| sample.latency.p99);
pub(super) const TAIL_MS: Metric = Metric("p99, ms", 1, |sample| sample.latency.p99 / 1e3);
pub(super) const SUCCESS_MS: Metric =
    Metric("median, ms", 0, |sample| if sample.calls == 0 { f64::NAN } else { sample.success_p50 / 1e3 });
pub(super) const LONGEST_MS: Metric = Metric("longest call, ms", 0, |sample| sample.latency.max / 1e3);
pub(super) const RECOVERY: Metric = Metric("recovery, s", 1, |sample| sample.recovery_s);
pub(super) const NODE_MIB: Metric = Metric("memory per node, MiB", 0, |sample| {
    sample.servers.as_ref().map_or(0.0, |servers| servers.resident_kib / 1024.0 / servers.processes as f64)
});
pub(super) const IDLE: Metric = Metric("KiB per node", 0, |sample| sample.kib_per_node);

/// Formats the summary table as Markdown.
pub(super) fn summary(rows: &[Row], figures: &[Metric]) -> String {
    let mut contenders = Vec::new();
    let mut cells = Vec::<&Row>::new();
    for row in rows {
        if !contenders.contains(&row.setup.contender) {
            contenders.push(row.setup.contender);
        }
        if !cells.iter().any(|cell| cell.setup.is_same_cell(&row.setup)) {
            cells.push(row);
        }
    }

    // A sole figure is named in the heading, unless that would leave the only row without a label.
    let is_named_in_rows = figures.len() > 1 || cells.len() == 1;
    let heading = figures.first().filter(|_| !is_named_in_rows).map_or("", |Metric(name, ..)| name);
    let mut table = format!("| {heading} |");
    for contender in &contenders {
        let _ = write!(table, " {contender} |");
    }
    let _ = write!(table, "\n|---|{}", "--:|".repeat(contenders.len()));

    for cell in cells {
        for Metric(name, digits, value) in figures {
            let mut label = differences(cell, rows);
            label.extend(is_named_in_rows.then(|| (*name).to_owned()));
            let _ = write!(table, "\n| {} |", label.join(", "));

            for contender in &contenders {
                let is_match =
                    |row: &&Row| row.setup.contender == *contender && row.setup.is_same_cell(&cell.setup);
                let figure = rows.iter().find(is_match).map(|row| value(&row.sample));
                let text = figure.filter(|figure| !figure.is_nan()).map(|figure| number(figure, *digits));
                let _ = write!(table, " {} |", text.unwrap_or_default());
            }
        }
    }
    table
}

/// Formats a Markdown table that shows the throughput of each row with conditions, relative to the same load
/// without conditions.
pub(super) fn ratios(rows: &[Row]) -> String {
    let mut table = "| | calls/s, relative to the defaults |\n|---|--:|".to_owned();
    for row in rows.iter().filter(|row| row.setup.conditions != Conditions::default()) {
        let plain = Setup { conditions: Conditions::default(), ..row.setup.clone() };
        let base = rows.iter().find(|other| other.setup == plain);
        let ratio = base.map(|base| number(row.sample.calls_per_s / base.sample.calls_per_s, 2));
        let _ = write!(table, "\n| {} | {} |", differences(row, rows).join(", "), ratio.unwrap_or_default());
    }
    table
}
