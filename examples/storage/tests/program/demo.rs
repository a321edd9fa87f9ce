//! Tests the prompt commands that stop, pause and restart nodes.

use std::io::{pipe, read_to_string};

use crate::common::{assert_failed, program, run};

/// Removes the parts of a line that vary between runs: times, ports and OS error messages.
fn normalize(line: &str) -> String {
    // The prompt replaces its streams after its first call. Unlike a user, a script can pause a node before
    // that has finished.
    let line = line.split(": the connection was not established yet").next().unwrap();
    let line = line.split(": no connection").next().unwrap().split(" after ").next().unwrap();
    line.split(['(', ')']).step_by(2).collect()
}

#[test]
fn readme_session_matches_actual_output() {
    let readme = include_str!("../../../../README.md");
    let session =
        readme.lines().skip_while(|line| !line.starts_with("> stop")).take_while(|line| *line != "```");
    let (commands, expected): (Vec<_>, Vec<_>) = session.partition(|line| line.starts_with("> "));
    let commands: Vec<_> = commands.iter().map(|command| &command[2..]).collect();
    assert!(!commands.is_empty());

    let data = tempfile::tempdir().unwrap();
    let (output, input) = pipe().unwrap();
    let mut child = program()
        .args(["--timeout=4s", "-e", "replies on", "-e", &commands.join(";"), "--data"])
        .arg(data.path())
        .stdout(input.try_clone().unwrap())
        .stderr(input)
        .spawn()
        .unwrap();
    let output = read_to_string(output).unwrap();
    child.wait().unwrap();

    // Unlike the prompt, a script prefixes each error with the command that failed.
    let output =
        commands.iter().fold(output, |output, command| output.replace(&format!("`{command}`: "), ""));
    assert_eq!(
        output.lines().map(normalize).collect::<Vec<_>>(),
        expected.into_iter().map(normalize).collect::<Vec<_>>()
    );
}

#[test]
fn healthy_nodes_show_no_error() {
    let run = run(&["--timeout=20s", "-e", "put k v; nodes; join 5; nodes"]);

    // The first table has four nodes, and the second has five.
    let healthy_rows = run.out.lines().filter(|row| row.contains("\tconnected\t") && row.ends_with("\t-"));
    assert_eq!(healthy_rows.count(), 4 + 5, "{run:?}");
}

#[test]
fn nodes_keep_their_data_across_all_state_transitions() {
    let faults =
        "pause 1; pause 1; start 1; start 1; pause 2; stop 2; stop 2; pause 2; stop 3; pause 4; nodes";
    let run = run(&[
        "--timeout=20s",
        "--write-quorum=all",
        "-e",
        &format!("put k v; {faults}; stop 1; start 1; start 2; start 3; get k"),
    ]);

    let states: Vec<_> = run.out.lines().filter_map(|row| row.split('\t').nth(2)).collect();
    assert_eq!(states, ["connected", "stopped", "stopped", "paused"], "{run:?}");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.out.ends_with("node 3 is running\nv\n"), "{run:?}");
    assert_eq!(run.out.matches("is already").count(), 4, "{run:?}");
}

#[test]
fn nodes_in_other_processes_cannot_be_stopped() {
    let server = crate::common::Server::alone();
    assert_failed(&run(&["--nodes", &server.address, "-e", "stop 1"]), "only for nodes in this process");
}
