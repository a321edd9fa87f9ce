//! Builds the command that reruns the current program, for simulations that run outside a test.

use std::env;
use std::path::Path;

/// The number of hex digits in the hash that Cargo appends to a test binary's name.
const HASH_DIGITS: usize = 16;
/// The name of a doctest binary.
const DOCTEST: &str = "rust_out";

/// Returns the shell command with all its arguments, using `cargo run` if Cargo started the program. Returns
/// `None` in a test.
pub(super) fn command() -> Option<String> {
    let program = env::current_exe().ok()?;
    let name = program.file_stem()?.to_string_lossy();
    let is_hash = |text: &str| text.len() == HASH_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if name == DOCTEST || name.rsplit_once('-').is_some_and(|(_, suffix)| is_hash(suffix)) {
        return None;
    }

    let arguments: Vec<_> =
        env::args_os().skip(1).map(|argument| quoted(&argument.to_string_lossy())).collect();
    let start = match cargo_run(&program, &name) {
        Some(cargo) if arguments.is_empty() => cargo,
        Some(cargo) => format!("{cargo} --"),
        None => quoted(&program.to_string_lossy()),
    };
    Some([&[start], &arguments[..]].concat().join(" "))
}

fn cargo_run(program: &Path, name: &str) -> Option<String> {
    let package = env::var("CARGO_PKG_NAME").ok()?;
    let mut directory = program.parent()?;
    let is_example = directory.ends_with("examples");
    if is_example {
        directory = directory.parent()?;
    }

    let profile = match directory.file_name()?.to_str()? {
        "debug" => String::new(),
        "release" => " --release".to_owned(),
        other => format!(" --profile {other}"),
    };

    let flags = if cfg!(tokio_unstable) { "RUSTFLAGS=\"--cfg tokio_unstable\" " } else { "" };
    let kind = if is_example { "example" } else { "bin" };
    Some(format!("{flags}cargo run{profile} -p {package} --{kind} {name}"))
}

/// Quotes `text` as a single word for a POSIX shell.
fn quoted(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_=./:,+@".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
