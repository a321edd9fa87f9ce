//! Runs the example program, which prints its greeting only after all three nodes have replied.

use std::process::Command;

#[test]
fn prints_greeting_from_three_nodes() {
    let program = env!("CARGO_BIN_EXE_greeter");
    let output = Command::new(program).output().unwrap();

    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "Hello, Ada!\n");
}
