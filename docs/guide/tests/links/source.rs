//! Helpers that read the library's source code and the guide's tables.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{repository, source};

/// Returns the source directory of `gorums-core`.
pub(crate) fn runtime() -> PathBuf {
    repository().join("gorums-core/src")
}

/// Returns all Rust files under `directory`, excluding tests.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let is_test = |path: &Path| path.file_stem().is_some_and(|name| name == "tests" || name == "models");
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let (subdirectories, mut found): (Vec<_>, Vec<_>) =
        entries.filter(|path| !is_test(path)).partition(|path| path.is_dir());

    found.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    found.extend(subdirectories.iter().flat_map(|subdirectory| files(subdirectory)));
    found
}

/// Returns a file's code without its tests, indentation and comment lines.
pub(crate) fn code(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim_start);
    lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// Returns the cells of each row in the page's tables whose first column is headed `title`.
pub(crate) fn rows(page: &str, title: &str) -> Vec<Vec<String>> {
    let text = fs::read_to_string(source().join(page)).unwrap();
    let header = format!("| {title} |");
    let tables = text.split("\n\n").filter(|block| block.starts_with(&header));
    let cells = |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    tables.flat_map(|table| table.lines().skip(2)).map(cells).collect()
}

/// Returns the text of each inline code span in `markdown`.
pub(crate) fn code_spans(markdown: &str) -> Vec<String> {
    let spans = pulldown_cmark::Parser::new(markdown).filter_map(|event| match event {
        pulldown_cmark::Event::Code(text) => Some(text.to_string()),
        _ => None,
    });
    spans.collect()
}
