//! Runs the plugin with a real `protoc`.
//!
//! Set `PROTOC` to override the one on the `PATH`. The value may include arguments, as in
//! `python3 -m grpc_tools.protoc`.

mod needs_new_protoc;
mod needs_protoc;

use std::env;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::common::{Project, without_insertion_point};

fn protoc() -> Command {
    let command_line = env::var("PROTOC").unwrap_or_else(|_| "protoc".to_owned());
    let mut words = command_line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or("protoc"));
    command.args(words);
    command
}

const NO_PROTOC: &str = "protoc not found: install protobuf-compiler, or set PROTOC";

/// Runs `protoc` with the plugin in the project directory.
fn run(protoc: &mut Command, project: &Project, arguments: &[&str]) -> Output {
    fs::write(project.path().join("gorums.proto"), gorums_gen::PROTO).unwrap();
    protoc
        .current_dir(project.path())
        .arg(concat!("--plugin=protoc-gen-gorums=", env!("CARGO_BIN_EXE_protoc-gen-gorums")))
        .args(["-I", "."])
        .args(arguments)
        .output()
        .expect(NO_PROTOC)
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

const STORAGE: &str = include_str!("../golden/storage.proto");
