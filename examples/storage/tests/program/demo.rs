//! Tests the prompt commands that stop, pause and restart nodes.

use std::io::{pipe, read_to_string};

use crate::common::{assert_failed, program, run, run_temporary};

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
    let session = readme[readme.find("\n> stop").unwrap()..].split("\n```").next().unwrap();
    // Each step is a command, and the output that follows it.
    let steps: Vec<_> = session.split("\n> ").skip(1).map(|step| step.split_once('\n').unwrap()).collect();
    let failed = steps.iter().position(|(_, output)| output.starts_with("error")).unwrap();

    // A script stops at the failed command, so check the later ones in a second script without it.
    check_session(&steps[..=failed]);
    check_session(&[&steps[..failed], &steps[failed + 1..]].concat());
}

fn check_session(steps: &[(&str, &str)]) {
    let (output, input) = pipe().unwrap();
    let mut child = program()
        .args(["--temporary", "--timeout=4s", "-e", "replies on"])
        .args(steps.iter().flat_map(|(command, _)| ["-e", command]))
        .stdout(input.try_clone().unwrap())
        .stderr(input)
        .spawn()
        .unwrap();
    let output = read_to_string(output).unwrap();
    child.wait().unwrap();

    // Unlike the prompt, a script prefixes each error with the command that failed.
    let output =
        steps.iter().fold(output, |output, (command, _)| output.replace(&format!("`{command}`: "), ""));
    let expected = steps.iter().flat_map(|(_, output)| output.lines());
    assert_eq!(
        output.lines().map(normalize).collect::<Vec<_>>(),
        expected.map(normalize).collect::<Vec<_>>()
    );
}

#[test]
fn healthy_nodes_show_no_error() {
    let run = run_temporary(&["--timeout=20s", "-e", "put k v; nodes; join 5; nodes"]);

    // The first table has four nodes, and the second has five.
    let healthy_rows = run.out.lines().filter(|row| row.contains("\tconnected\t") && row.ends_with("\t-"));
    assert_eq!(healthy_rows.count(), 4 + 5, "{run:?}");
}

#[test]
fn nodes_keep_their_data_across_all_state_transitions() {
    let faults =
        "pause 1; pause 1; start 1; start 1; pause 2; stop 2; stop 2; pause 2; stop 3; pause 4; nodes";
    let run = run_temporary(&[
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
