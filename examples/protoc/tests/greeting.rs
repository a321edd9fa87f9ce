//! Runs the example program, which prints its greeting only after all three nodes have replied.

use std::process::Command;

#[test]
fn three_nodes_greet() {
    let program = env!("CARGO_BIN_EXE_greeter");
    let output = Command::new(program).output().unwrap();

    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "Hello, Ada!\n");
}
