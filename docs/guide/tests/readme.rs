//! Checks that the README and the crate documentation match the project in `examples/protoc`, which is
//! compiled and run.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::path::Path;

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the page's code blocks in `language`.
fn blocks(page: &str, language: &str) -> Vec<String> {
    let text = read(page);
    let all = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    all.filter(|(label, _)| *label == language).map(|(_, code)| code.to_owned()).collect()
}

#[test]
fn docs_match_example_files() {
    for (page, language, file) in
        [("README.md", "proto", "proto/greeter.proto"), ("docs/crate.md", "proto", "proto/greeter.proto")]
    {
        assert_eq!(blocks(page, language), [read(&format!("examples/protoc/{file}"))], "{page}: {file}");
    }

    // The excerpt is an `rs` block, because a `rust` block would run as a doctest and fail to find the stubs.
    let [_, excerpt] = &blocks("README.md", "rs")[..] else { panic!("expected two excerpts") };
    assert!(read("examples/protoc/src/main.rs").contains(excerpt), "{excerpt}");
}

/// The first excerpt in the README has no service definition, so it runs as a doctest in the guide.
#[test]
fn first_calls_in_readme_are_from_the_guide() {
    let tested = blocks("docs/guide/src/introduction.md", "rust").concat();
    let excerpt = &blocks("README.md", "rs")[0];

    for line in excerpt.lines().filter(|line| !line.starts_with("//")) {
        assert!(tested.contains(line), "{line}");
    }
}

#[test]
fn readme_figures_are_from_the_performance_page() {
    let measured = read("docs/performance.md");
    let readme = read("README.md");
    let rows: Vec<_> = readme
        .lines()
        .filter(|line| line.contains("(docs/performance.md#") && line.starts_with('|'))
        .collect();
    assert!(!rows.is_empty());

    for row in rows {
        let (_label, figures) = row.split_once(") |").unwrap();
        assert!(measured.contains(figures), "copy this row from the performance page again: {row}");
    }
}

#[test]
fn docs_match_example_commands() {
    let script = read("examples/protoc/generate.sh");
    let (_preamble, commands) = script.split_once("\n\n").unwrap();
    assert!(commands.contains("--gorums_out"), "{commands}");

    for page in ["README.md", "docs/crate.md"] {
        let is_shown = blocks(page, "sh").iter().any(|block| block.ends_with(commands));
        assert!(is_shown, "{page} is missing these commands:\n{commands}");
    }
}
