//! Tests when a program's node starts a cluster on an empty directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use test_support::blocking::eventually;

use super::{Process, fixtures, http};
use crate::Directory;
use crate::options::node_list;
use crate::processes::free_addresses;

/// Runs `program` with the `init` command for the directory `data`. The command must succeed.
pub fn init(mut program: Command, data: impl AsRef<Path>) {
    let output = program.args(["init", "--data"]).arg(data.as_ref()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Runs [`init`] unless the directory `data` exists, for harnesses that use one function for every start.
pub fn init_if_new(program: Command, data: impl AsRef<Path>) {
    if !data.as_ref().exists() {
        init(program, data);
    }
}

/// Nodes that a test starts one by one, with their directories, logs and HTTP pages.
struct Site {
    program: fn() -> Command,
    directory: Directory,
    nodes: String,
    pages: Vec<String>,
}

impl Site {
    fn new(program: fn() -> Command, size: usize) -> Self {
        let nodes = format!("--nodes={}", node_list((1..).zip(free_addresses(size).unwrap())));
        Self {
            program,
            directory: Directory::new(None, "founding"),
            nodes,
            pages: free_addresses(size).unwrap(),
        }
    }

    fn data(&self, id: usize) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn start(&self, id: usize) -> Process {
        let mut serve = (self.program)();
        serve.args([&self.nodes, "serve", "--until-stdin-closes", &format!("--id={id}")]);
        serve.args(["--http", &self.pages[id - 1], "--data"]).arg(self.data(id));
        serve.stderr(File::create(self.data(id).with_extension("log")).unwrap());

        let mut node = Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::piped()));
        assert!(node.line().starts_with("listening on"), "{}", self.log(id));
        node
    }

    fn start_all(&self) -> Vec<Process> {
        (1..=self.pages.len()).map(|id| self.start(id)).collect()
    }

    fn init(&self, id: usize) {
        init((self.program)(), self.data(id));
    }

    fn log(&self, id: usize) -> String {
        fs::read_to_string(self.data(id).with_extension("log")).unwrap()
    }

    fn client(&self, timeout: &str, command: &[&str]) -> Command {
        let mut client = (self.program)();
        client.args([&self.nodes, "--timeout", timeout]).args(command);
        client
    }

    /// Checks that `write` succeeds, and waits until all nodes are ready.
    fn assert_serves(&self, write: &[&str]) {
        let written = self.client("60s", write).output().unwrap();
        assert!(written.status.success(), "{written:?}");
        for page in &self.pages {
            eventually("a ready node", || http(page, "/ready").is_some_and(|(code, _)| code == 200));
        }
    }

    /// Checks that every node asks for `init`, in its log, on its `/ready` page and in its answers to clients.
    fn assert_waits_for_init(&self, write: &[&str]) {
        for (id, page) in (1..).zip(&self.pages) {
            let advice = format!(" init --data {}`", self.data(id).display());
            eventually("advice in the log", || self.log(id).contains(&advice));

            let (code, text) = http(page, "/ready").unwrap();
            assert!(code == 503 && text.contains(&advice), "{code}: {text}");
        }

        for command in [write, &["status"]] {
            // On a busy machine, a client may time out before any node has answered it.
            let output = eventually("advice for a client", || {
                let output = self.client("1s", command).output().unwrap();
                let text =
                    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
                assert!(!output.status.success(), "{command:?}: {text}");
                text.contains("waiting for `init`").then_some(output)
            });
            assert_eq!(output.status.code(), Some(1), "{output:?}");
        }
    }
}

/// Checks that `count` nodes start a cluster only after `init`, which needs no restart. Also checks that `init`
/// cannot be repeated, and that losing the directories also loses its effect. `write` is a client command.
pub fn check_cluster_needs_init(program: fn() -> Command, count: usize, write: &[&str]) {
    let site = Site::new(program, count);
    let assert_init_fails = || {
        assert_fails(program().args(["init", "--data"]).arg(site.data(1)), 1, "already used this directory");
    };

    // Waiting does not use up a directory.
    drop(site.start_all());
    let nodes = site.start_all();
    site.assert_waits_for_init(write);

    (1..=count).for_each(|id| site.init(id));
    site.assert_serves(write);
    assert_init_fails();
    drop(nodes);

    let before = fixtures::contents(site.data(1));
    assert_init_fails();
    assert!(fixtures::contents(site.data(1)) == before, "a failed `init` changed the directory");

    let nodes = site.start_all();
    site.assert_serves(write);
    drop(nodes);

    (1..=count).for_each(|id| fs::remove_dir_all(site.data(id)).unwrap());
    let _nodes = site.start_all();
    site.assert_waits_for_init(write);
}

/// Rolls a wrong `--data` out to one node after the other. Checks that the peers reject each wiped node with or
/// without `init`, that it is advised to be replaced, and that its directory accepts no `init` afterwards.
pub fn check_wiped_nodes_are_rejected(program: fn() -> Command, write: &[&str]) {
    let site = Site::new(program, 3);
    (1..=3).for_each(|id| site.init(id));
    let mut nodes = site.start_all();
    site.assert_serves(write);

    for (id, is_initialized) in [(1, false), (2, true)] {
        nodes[id - 1].kill();
        fs::remove_dir_all(site.data(id)).unwrap();
        if is_initialized {
            site.init(id);
        }

        let mut wiped = site.start(id);
        assert_eq!(eventually("the node exits", || wiped.child.try_wait().unwrap()).code(), Some(1));
        let log = site.log(id);
        assert!(log.contains("replace") && !log.contains("init --data"), "{log}");
        assert_fails(program().args(["init", "--data"]).arg(site.data(id)), 1, "already used this directory");
    }
}

/// Checks that `raft` or `tso` rejects options that do not say which cluster a new node belongs to.
pub fn check_rejected_options(program: fn() -> Command) {
    let data = Directory::new(None, "rejected-options");
    let [own, other] = free_addresses(2).unwrap().try_into().unwrap();

    for (options, code, reason) in [
        (format!("--nodes=1={own},1={other}"), 2, "lists node 1 twice"),
        (format!("--nodes=1={own},2={own}"), 2, "for both node 1 and node 2"),
        (format!("--nodes=2={other},2={other} --join={own}"), 2, "lists node 2 twice"),
        (format!("--join={own}"), 1, "which cluster to join"),
        (format!("--join={own} --nodes=1={own}"), 1, "which cluster to join"),
    ] {
        let mut serve = program();
        serve.args(["serve", "--until-stdin-closes", "--id=1", "--data"]).arg(data.path());
        assert_fails(serve.args(options.split(' ')), code, reason);
    }
}

/// Checks that a node that waits for another initial member names that node, in its log and on its `/ready`
/// page.
pub fn check_waiting_is_explained(program: fn() -> Command) {
    let site = Site::new(program, 2);
    site.init(1);
    let _node = site.start(1);

    let names_peer = |text: &str| {
        ["waiting for nodes {2}", "waiting for nodes [2]"].iter().any(|part| text.contains(part))
    };
    eventually("a warning", || names_peer(&site.log(1)));
    let (_, page) = http(&site.pages[0], "/ready").unwrap();
    assert!(names_peer(&page) && page.contains("Start them"), "{page}");
}

/// Runs the first command against nodes 1 and 2 of a three-node `raft` or `tso` cluster, and kills node 2.
/// Then starts and initializes node 3, and runs the second command. Both commands must succeed. Returns their
/// output.
pub fn start_late_member(program: fn() -> Command, commands: [&[&str]; 2]) -> [String; 2] {
    let site = Site::new(program, 3);
    let run = |command: &[&str]| {
        let output = site.client("60s", command).output().unwrap();
        assert!(output.status.success(), "{command:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let [_first, mut second] = [1, 2].map(|id| {
        site.init(id);
        site.start(id)
    });
    let before = run(commands[0]);
    second.kill();

    // The node cannot know that it is late, and must not suggest `init` to the operator of a wiped one.
    let _late = site.start(3);
    eventually("a warning", || site.log(3).contains("a peer has reported a running cluster"));
    assert!(!http(&site.pages[2], "/ready").unwrap().1.contains("init --data"));

    site.init(3);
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
