//! The docs state the same minimum Rust version as the manifest.

/// Returns the version numbers that follow the word "Rust" in `page`.
fn rust_versions(page: &str) -> Vec<&str> {
    let next_words = page.split("Rust").skip(1).filter_map(|rest| rest.split_whitespace().next());
    next_words
        .filter(|word| word.starts_with("1."))
        .map(|word| word.trim_end_matches(['.', ',', ';']))
        .collect()
}

#[test]
fn docs_state_the_rust_version_of_the_manifest() {
    for page in [include_str!("../README.md"), include_str!("../docs/guide/src/quick-start.md")] {
        assert_eq!(rust_versions(page), [env!("CARGO_PKG_RUST_VERSION")]);
    }
}
