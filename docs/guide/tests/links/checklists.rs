//! Checks the steps in `CONTRIBUTING.md` that the compiler does not enforce.

use std::fs;

use gorums::testing::catalog::{CallKind, CallOption};

use crate::repository;
use crate::source::{code, code_spans, rows, runtime};

#[test]
fn every_call_option_has_both_setters() {
    let of_options = code(&runtime().join("link/calls/options.rs"));
    let files = ["link/calls/options/methods.rs", "call/oneway.rs", "call/streaming.rs"];
    let of_calls = files.map(|file| code(&runtime().join(file))).concat();

    for name in CallOption::ALL.iter().map(|option| option.name()) {
        let setter = format!("pub fn {name}(");
        assert!(
            of_options.contains(&setter),
            "add a `{name}` setter to gorums-core/src/link/calls/options.rs"
        );
        assert!(of_calls.contains(&setter), "add a `{name}` setter to one of {files:?} in gorums-core/src");
    }
}

#[test]
fn every_call_option_is_in_the_table() {
    let listed: Vec<_> = rows("options.md", "option").iter().flat_map(|row| code_spans(&row[0])).collect();

    for name in CallOption::ALL.iter().map(|option| option.name().to_owned()) {
        assert!(listed.contains(&name), "add a row for `{name}` to docs/guide/src/options.md");
    }
}

/// The generators do not depend on the runtime, so they have their own `CallType`.
#[test]
fn both_parsers_know_every_call_type() {
    for file in ["gorums-gen/src/validate/call_type.rs", "gorums-macros/src/attributes.rs"] {
        let code = code(&repository().join(file));
        let words: Vec<_> = code.split(|c: char| !c.is_alphanumeric() && c != ':').collect();

        for kind in CallKind::ALL.iter().filter(|kind| **kind != CallKind::Each) {
            let path = format!("CallType::{kind:?}");
            assert!(
                words.contains(&path.as_str()),
                "add `{path}` to gorums-gen/src/model.rs, and parse it in {file}"
            );
        }
    }
}

#[test]
fn every_path_in_the_checklists_exists() {
    let page = fs::read_to_string(repository().join("CONTRIBUTING.md")).unwrap();
    let checklists = page.split("\n## ").find(|section| section.starts_with("Checklists")).unwrap();
    let paths: Vec<_> = code_spans(checklists).into_iter().filter(|span| span.contains('/')).collect();
    assert!(!paths.is_empty(), "found no paths in the checklists");

    for path in paths {
        let exists = [repository(), runtime()].iter().any(|root| root.join(&path).exists());
        assert!(exists, "CONTRIBUTING.md mentions `{path}`, which does not exist");
    }
}
