//! Compiler errors for invalid services. Each file in `fail` has its expected errors in a `.stderr` file next
//! to it.
//!
//! The Troubleshooting page quotes compiler errors verbatim, so each quote must appear in one of those files.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::path::Path;

/// The header of the troubleshooting table, whose first column holds the quotes in double backticks.
const HEADER: &str = "| the compiler says |";

fn package() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the lines of all recorded errors, except those that show source code.
fn recorded_lines() -> Vec<String> {
    let files = fs::read_dir(package().join("tests/ui/fail")).unwrap().map(|entry| entry.unwrap().path());
    let recordings = files.filter(|path| path.extension().is_some_and(|extension| extension == "stderr"));
    let text: String = recordings.map(|path| fs::read_to_string(path).unwrap()).collect();
    let is_source = |line: &str| line.trim_start().starts_with(|first: char| first.is_ascii_digit());
    text.lines().filter(|line| !is_source(line)).map(str::to_owned).collect()
}

/// Returns whether `line` contains `quote`, in which `..` matches any text.
fn contains(line: &str, quote: &str) -> bool {
    quote.split("..").try_fold(line, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

/// Run with `TRYBUILD=overwrite` to record the errors again.
#[test]
#[ignore = "needs the compiler version in .github/workflows/ci.yml, whose errors are recorded"]
fn compiler_errors_match_recordings() {
    trybuild::TestCases::new().compile_fail("tests/ui/fail/*.rs");
}

#[test]
fn troubleshooting_quotes_match_recorded_errors() {
    let page = fs::read_to_string(package().join("../../docs/guide/src/troubleshooting.md")).unwrap();
    let table = page.split("\n\n").find(|block| block.starts_with(HEADER)).expect("the page has the table");
    let recorded = recorded_lines();

    for row in table.lines().skip(2) {
        let first_cell = row.split('|').nth(1).unwrap();
        let quotes: Vec<_> = first_cell.split("``").skip(1).step_by(2).map(str::trim).collect();
        assert!(!quotes.is_empty(), "this row quotes nothing: {row}");
        for quote in quotes {
            assert!(recorded.iter().any(|line| contains(line, quote)), "no recorded error contains: {quote}");
        }
    }
}

#[test]
fn quote_parts_must_match_in_order() {
    assert!(contains("error: no method named `read` found", "named `..` found"));
    assert!(!contains("error: no method named `read` found", "found .. named"));
}
