//! What the compiler says where a service does not compile.
//!
//! `TRYBUILD=overwrite cargo test -p macros --test ui` writes the `.stderr` files anew.

/// The compiler's own words change with its version, so other versions compare them only in CI.
const RECORDED_WITH: &str = "cargo 1.95.";

#[test]
fn mistakes_are_told() {
    let version = std::process::Command::new(env!("CARGO")).arg("--version").output().unwrap().stdout;
    let is_required = ["CI", "TRYBUILD"].iter().any(|name| std::env::var_os(name).is_some());
    if !version.starts_with(RECORDED_WITH.as_bytes()) && !is_required {
        eprintln!("skipped: the expected errors are those of {RECORDED_WITH}x");
        return;
    }
    trybuild::TestCases::new().compile_fail("tests/ui/fail/*.rs");
}
