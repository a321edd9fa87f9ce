//! Tests when a program's node starts a cluster on an empty directory.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use test_support::blocking::eventually;

use super::{MS, Process, SECOND, fixtures, http};
use crate::Directory;
use crate::options::node_list;
use crate::processes::free_addresses;

/// Runs `program` with the `init` command for the directory `data`. The command must succeed.
pub fn init(mut program: Command, data: impl AsRef<Path>) {
    let output = program.args(["init", "--data"]).arg(data.as_ref()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Checks that a node starts a cluster alone only after `init`, that `init` cannot be repeated once it has,
/// and that losing the directory also loses the effect of `init`. `write` is a client command that must
/// succeed.
pub fn check_lone_node_needs_init(program: fn() -> Command, write: &[&str]) {
    let directory = Directory::new(None, "lone-node");
    let data = directory.path().join("data");
    let nodes = format!("--nodes=1={}", free_addresses(1).unwrap()[0]);
    let serve = || {
        let mut serve = program();
        serve.args([&nodes, "serve", "--until-stdin-closes", "--id=1", "--data"]).arg(&data);
        serve
    };

    assert_fails(&mut serve(), 1, " init --data <directory>`");
    init(program(), &data);

    for _ in 0..2 {
        let mut node = Process::spawn_piped(&mut serve());
        assert!(node.line().starts_with("listening on"));
        let written = program().args([&nodes, "--timeout=60s"]).args(write).output().unwrap();
        assert!(written.status.success(), "{written:?}");
        node.kill();

        let before = fixtures::contents(&data);
        assert_fails(program().args(["init", "--data"]).arg(&data), 1, "already used this directory");
        assert!(fixtures::contents(&data) == before, "a failed `init` changed the directory");
    }

    fs::remove_dir_all(&data).unwrap();
    assert_fails(&mut serve(), 1, "its data is gone");
}

/// Checks that `raft` or `tso` rejects options that do not say which cluster a new node belongs to.
pub fn check_rejected_options(program: fn() -> Command) {
    let data = Directory::new(None, "rejected-options");
    let [own, other] = free_addresses(2).unwrap().try_into().unwrap();

    for (options, code, reason) in [
        (format!("--nodes=1={own},1={other}"), 2, "lists node 1 twice"),
        (format!("--nodes=1={own},2={own}"), 2, "for both node 1 and node 2"),
        (format!("--nodes=2={other},2={other} --join={own}"), 2, "lists node 2 twice"),
        (format!("--nodes=1={own},2={other} --first-start"), 2, "use the `init` command"),
        (format!("--join={own}"), 1, "which cluster to join"),
        (format!("--join={own} --nodes=1={own}"), 1, "which cluster to join"),
    ] {
        let mut serve = program();
        serve.args(["serve", "--until-stdin-closes", "--id=1", "--data"]).arg(data.path());
        assert_fails(serve.args(options.split(' ')), code, reason);
    }
}

/// Checks that a `raft` or `tso` node that waits for another initial member names that node and both
/// remedies, in its warning and on its `/ready` page.
pub fn check_waiting_is_explained(program: fn() -> Command) {
    let directory = Directory::new(None, "waiting");
    let log = directory.path().join("log");
    let [own, absent, page] = free_addresses(3).unwrap().try_into().unwrap();

    let mut serve = program();
    serve.args(["serve", "--until-stdin-closes", "--id=1", "--election-timeout=500ms", "--http", &page]);
    serve.arg(format!("--nodes=1={own},2={absent}")).arg("--data").arg(directory.path().join("data"));
    let _node =
        Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(&log).unwrap()));

    let warning = eventually("a warning", || {
        let log = fs::read_to_string(&log).unwrap();
        log.split_inclusive('\n')
            .find(|line| line.contains("not ready") && line.ends_with('\n'))
            .map(str::to_owned)
    });
    for text in [warning, http(&page, "/ready").unwrap().1] {
        for part in ["nodes {2}", "Start them", " init --data <directory>`"] {
            assert!(text.contains(part), "{text}");
        }
    }
}

/// Runs the first command against nodes 1 and 2 of a three-node `raft` or `tso` cluster, and kills node 2.
/// Then starts node 3, follows the advice in its log, and runs the second command. Both commands must
/// succeed. Returns their output.
pub fn follow_advice_for_late_member(program: impl Fn() -> Command, commands: [&[&str]; 2]) -> [String; 2] {
    let addresses = free_addresses(3).unwrap();
    let data = Directory::new(None, "late-member");
    let nodes = format!("--nodes={}", node_list((1..).zip(&addresses)));

    let log = |id: &str| data.path().join(format!("{id}.log"));
    let start = |id: &str| {
        let mut serve = program();
        serve.args([&nodes, "serve", "--until-stdin-closes", "--id", id]);
        serve.arg("--data").arg(data.path().join(id)).stderr(File::create(log(id)).unwrap());
        Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null()))
    };
    let init_and_start = |id: &str| {
        init(program(), data.path().join(id));
        start(id)
    };
    let run = |command: &[&str]| {
        let output = program().args([&nodes, "--timeout=60s"]).args(command).output().unwrap();
        assert!(output.status.success(), "{command:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let [_first, mut second] = ["1", "2"].map(init_and_start);
    let before = run(commands[0]);
    second.kill();

    let mut late = start("3");
    let started = Instant::now();
    while let output = fs::read_to_string(log("3")).unwrap()
        && !output.contains(" init --data <directory>`")
    {
        assert!(started.elapsed() < 60 * SECOND, "node 3 did not recommend `init`: {output}");
        std::thread::sleep(20 * MS);
    }

    late.kill();
    let _late = init_and_start("3");
    [before, run(commands[1])]
}

#[track_caller]
fn assert_fails(command: &mut Command, code: i32, reason: &str) {
    let Output { status, stderr, .. } = command.stdin(Stdio::null()).output().unwrap();
    let message = String::from_utf8_lossy(&stderr);

    assert_eq!(status.code(), Some(code), "{command:?}: {message}");
    assert!(message.contains(reason), "{command:?}: {message}");
    assert!(!message.contains("ERROR"), "{command:?}: {message}");
}
