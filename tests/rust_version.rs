//! The minimum Rust versions stated in the README are new enough for the dependencies in `Cargo.lock`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use serde_json::Value;

fn cargo(arguments: &str) -> String {
    let output = Command::new(env!("CARGO")).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the highest `rust-version` among the packages that `cargo tree {selection}` lists, and one package
/// that requires it.
fn needed(selection: &str) -> (String, String) {
    let version = cargo("-vV");
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let metadata = cargo(&format!("metadata --locked --format-version 1 --filter-platform {host}"));
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let tree = cargo(&format!("tree --locked --prefix none {selection}"));

    let stated = metadata["packages"].as_array().unwrap().iter().filter_map(|package| {
        let name = format!("{} v{}", package["name"].as_str()?, package["version"].as_str()?);
        let minor: u32 = package["rust_version"].as_str()?.split('.').nth(1)?.parse().unwrap();
        tree.lines().any(|line| line.starts_with(&name)).then_some((minor, name))
    });

    let (minor, name) = stated.max().unwrap();
    (format!("1.{minor}"), name)
}

/// Returns the version numbers that follow the word "Rust" in `page`.
fn rust_versions(page: &str) -> Vec<&str> {
    let next_words = page.split("Rust").skip(1).filter_map(|rest| rest.split_whitespace().next());
    next_words
        .filter(|word| word.starts_with("1."))
        .map(|word| word.trim_end_matches(['.', ',', ';']))
        .collect()
}

const README: &str = include_str!("../README.md");

#[test]
fn readme_states_rust_version_required_by_workspace() {
    let (version, package) = needed("--workspace");
    assert_eq!(rust_versions(README).into_iter().max(), Some(&*version), "{package}");
}

#[test]
fn docs_and_manifest_state_rust_version_required_by_library() {
    let (version, package) = needed("-p gorums -p gorums-gen --all-features --edges no-dev");
    assert_eq!(version, env!("CARGO_PKG_RUST_VERSION"), "{package}");
    assert_eq!(rust_versions(README).into_iter().min(), Some(&*version));
    assert_eq!(rust_versions(include_str!("../docs/guide/src/quick-start.md")), [version]);
}
