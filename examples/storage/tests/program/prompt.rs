//! Tests for the interactive prompt on a terminal.

use ::common::testing::Terminal;
use tempfile::{TempDir, tempdir};

use crate::common::{program, run_on};

/// Starts the program at its prompt. Returns the terminal and the nodes' data directory.
fn prompt() -> (Terminal, TempDir) {
    let mut program = program();
    let data = tempdir().unwrap();
    program.args(["--timeout=20s", "--data"]).arg(data.path());
    (Terminal::start(program), data)
}

#[test]
fn all_pasted_lines_run() {
    let (mut terminal, _data) = prompt();
    terminal.check_pastes();
}

#[test]
fn history_is_reused_but_never_replaces_another_file() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("history");
    let start = || {
        let mut program = program();
        program.arg("--history").arg(&file);
        Terminal::start(program)
    };

    for _ in 0..2 {
        let mut terminal = start();
        terminal.wait_for_prompt();
        terminal.press("no-such-command\nexit\n");
        assert!(terminal.process.wait().success());
    }

    std::fs::write(&file, "a thesis").unwrap();
    let mut terminal = start();
    terminal.wait_for("is not a history file");
    assert_eq!(terminal.process.wait().code(), Some(2));
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "a thesis");
}

#[test]
fn ctrl_c_cancels_command_and_rest_of_paste_but_keeps_nodes_running() {
    let (mut terminal, _data) = prompt();

    // The correctable read prints its first result, and then blocks on the paused nodes.
    let lines = "pause 1; pause 2; qc cread a\nexit\n";
    for is_bracketed in [true, false] {
        if is_bracketed {
            terminal.paste(lines);
        } else {
            // Wait for the prompt first. Lines typed earlier can remain in the terminal's queue, which a real
            // Ctrl-C flushes but a signal does not.
            terminal.wait_for_prompt();
            terminal.press(lines);
        }

        terminal.wait_for("level 1 of");
        terminal.interrupt();

        terminal.wait_for_prompt();
        terminal.press("start 1; start 2; put a 'it '\"runs\"; get a\n");
        terminal.wait_for("it runs");
    }
}

#[test]
fn ctrl_c_between_commands_discards_rest_of_paste() {
    let (mut terminal, _data) = prompt();
    terminal.check_ctrl_c_between_commands("pause 1; pause 2; qc cread a");
}

#[test]
fn log_appears_above_prompt_and_does_not_block_input() {
    let (mut terminal, data) = prompt();
    terminal.press("log on\nput a 'with '\"log\"\nget a\nget half");
    terminal.wait_for("with log");
    terminal.wait_for_prompt();
    terminal.wait_for("get half");

    let nodes = std::fs::read_to_string(data.path().join("nodes")).unwrap();
    run_on(&[&nodes], "rpc 1 write outside v");
    terminal.wait_for("outside");
    terminal.wait_for("> get half");
}
