//! Tests for `raft local`.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use ::common::testing::Terminal;

use crate::cluster::{eventually, program, run};

/// Starts a single-node cluster with a prompt. `data` is relative to `directory`.
fn prompt(directory: &Path, data: &str) -> Terminal {
    let mut local = program();
    local.args(["local", "--size=1", "--data", data]).current_dir(directory);
    Terminal::start(local)
}

/// Creates an empty directory for one test.
fn directory(name: &str) -> std::path::PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(&path).unwrap();
    path
}

#[test]
fn runs_commands_against_three_node_cluster() {
    let commands = [
        "put greeting 'hello world'",
        "cas greeting --expect 'hello world' hi",
        "get greeting --consistency lease",
        "status",
        "kill 1",
        "get greeting",
        "start 1",
        "delete greeting",
        "get greeting",
    ];
    let run = run(["local"].into_iter().chain(commands.iter().flat_map(|command| ["-e", command])));

    assert_eq!(run.code, Some(4), "{run:?}");
    assert_eq!(run.err, "the script stopped at line 9\n", "{run:?}");
    let lines: Vec<_> = run.out.lines().collect();
    assert_eq!(lines[..3], ["ok, revision 1", "ok, revision 2", "hi (revision 2)"]);
    for heading in ["node  address", "leader", "follower", "node  votes  reachable  last seen"] {
        assert!(run.out.contains(heading), "{run:?}");
    }
    let last = &lines[lines.len() - 3..];
    assert_eq!(last, ["hi (revision 2)", "deleted", "no value"]);
}

#[test]
fn script_stops_at_first_failure() {
    for (lines, code, expected) in [
        (&["get"][..], 1, "<KEY>"),
        (&["kill 7"], 1, "there is no node 7"),
        (&["put 'a"], 1, "missing closing quote"),
        (&["# no\rput b x"], 1, "CR line endings"),
        (&["put a b", "put a two words"], 5, "words"),
        (&["put a b", "cas a c"], 4, "stopped at line 2"),
        (&["exit"], 0, ""),
    ] {
        let lines = [lines, &["delete old"]].concat();

        let mut from_options = program();
        from_options.args(["local", "--size=1"]).args(lines.iter().flat_map(|line| ["-e", line]));

        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(lines.join("\n").as_bytes()).unwrap();
        drop(writer);
        let mut from_pipe = program();
        from_pipe.args(["local", "--size=1"]).stdin(reader);

        for mut command in [from_options, from_pipe] {
            let output = command.output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{lines:?}: {output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{lines:?}: {output:?}");
            assert!(!output.stdout.ends_with(b"no value\n"), "`delete` ran after {lines:?}: {output:?}");
        }
    }
}

#[test]
fn prompt_exits_at_end_of_input() {
    let child = program().arg("local").stdin(Stdio::null()).output().unwrap();
    assert!(child.status.success(), "{child:?}");

    let out = String::from_utf8(child.stdout).unwrap();
    assert!(out.contains("node 3  127.0.0.1:"), "{out}");
    assert!(out.contains("`help` lists the commands"), "{out}");
}

#[test]
fn values_are_stored_verbatim_unless_a_warning_is_printed() {
    let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("raft-value");
    std::fs::write(&file, b"a\xff\n").unwrap();
    let from_file = format!("put-file c '{}'", file.display());

    let commands = [r"put a C:\new", r"put b 'C:\old'", &from_file, "get a", "get b", "get c"];
    let run =
        run(["local", "--size=1"].into_iter().chain(commands.iter().flat_map(|command| ["-e", command])));

    let values: Vec<_> = run.out.lines().skip(3).collect();
    assert_eq!(values, ["C:new (revision 1)", r"C:\old (revision 2)", r"a\xff\n (revision 3)"], "{run:?}");
    assert_eq!(run.err.matches("the backslash before").count(), 1, "{run:?}");
    assert!(run.err.contains("before `n`"), "{run:?}");
}

#[test]
fn ignores_leading_prompt_marker_in_commands() {
    let run = run(["local", "--size=1", "-e", "> put > '> b'", "-e", ">", "-e", "    > get >"]);
    assert_eq!(run.out, "ok, revision 1\n> b (revision 1)\n", "{run:?}");
}

#[test]
fn runs_all_pasted_lines() {
    prompt(&directory("raft-pastes"), "data").check_pastes();
}

#[test]
fn ctrl_c_cancels_command_and_paste_but_keeps_nodes_running() {
    let mut terminal = prompt(&directory("raft-ctrl-c"), "data");
    let lines = "watch\nput a skipped\n";

    for (is_bracketed, revision) in [(true, 1), (false, 2)] {
        if is_bracketed {
            terminal.paste(lines);
        } else {
            // Lines sent before the prompt can stay in the terminal's input queue. A real Ctrl-C flushes that
            // queue, but a bare signal does not.
            terminal.wait_for_prompt();
            terminal.press(lines);
        }

        terminal.wait_for("watching after");
        terminal.interrupt();
        terminal.wait_for_prompt();

        terminal.press("put a 'it '\"runs\"\nget a\n");
        terminal.wait_for(&format!("it runs (revision {revision})"));
    }
}

#[test]
fn ctrl_c_between_commands_discards_rest_of_paste() {
    prompt(&directory("raft-ctrl-c-between"), "data").check_ctrl_c_between_commands("watch");
}

#[test]
fn nodes_exit_when_the_prompt_exits() {
    // Closing a terminal sends SIGHUP.
    for end in ["exit\n", "TERM", "HUP", "KILL"] {
        let mut terminal = prompt(&directory("raft-outlived"), "data");
        terminal.wait_for("--nodes 1=");
        let address = terminal.wait_for("\r\n");
        TcpStream::connect(&address).unwrap();

        if end.ends_with('\n') {
            terminal.press(end);
        } else {
            terminal.process.signal(end);
        }
        eventually(end, || TcpStream::connect(&address).err());
    }
}

#[test]
fn node_restarts_after_working_directory_is_deleted() {
    let release = directory("raft-relative").join("release");
    fs::create_dir(&release).unwrap();
    let mut terminal = prompt(&release, "../data");
    terminal.paste("put a 'still '\"there\"");
    terminal.wait_for("ok, revision 1");

    fs::remove_dir(release).unwrap();
    terminal.paste("kill 1\nstart 1\nget a");
    terminal.wait_for("still there");
}
