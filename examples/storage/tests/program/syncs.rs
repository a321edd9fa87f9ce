//! Tests that a node syncs the parent directory of each file or directory that it creates.

use std::fs;
use std::process::Command;

use ::common::testing::without_environment;

mod needs_root {
    use super::*;

    #[test]
    #[ignore = "needs strace"]
    fn new_data_directory_and_its_parents_are_synced() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        let trace = root.join("trace");
        let data = root.join("a/b");
        let nodes = crate::common::free_addresses(2).join(",");

        let mut strace = without_environment(Command::new("strace"), "STORAGE_");
        strace.args(["-fy", "-e", "trace=fsync", "-o"]).arg(&trace).arg(env!("CARGO_BIN_EXE_storage"));
        // The node's stdin is closed, so it exits right after starting.
        strace.args(["serve", "--until-stdin-closes", "--id", "1", "--nodes", &nodes, "--data"]);
        let run = strace.arg(&data).output().unwrap();
        assert!(run.status.success(), "{run:?}");

        let trace = fs::read_to_string(trace).unwrap();
        for directory in data.ancestors().take(3) {
            assert!(trace.contains(&format!("<{}>", directory.display())), "{directory:?}: {trace}");
        }
    }
}
