//! Nodes as processes, on free ports of the loopback address.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ::common::testing::without_environment;
pub use ::common::testing::{Process, http};
pub use test_support::blocking::eventually;

/// How long something may take before a test fails.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The program, without the options that the environment of the tests has.
pub fn program() -> Command {
    without_environment(Command::new(env!("CARGO_BIN_EXE_raft")), "RAFT_")
}

/// What a run of the program said.
#[derive(Debug)]
pub struct Run {
    pub out: String,
    pub err: String,
    pub code: Option<i32>,
}

/// Runs the program to its end.
pub fn run<S: AsRef<std::ffi::OsStr>>(arguments: impl IntoIterator<Item = S>) -> Run {
    let mut program = program();
    program.args(arguments);
    end_of(&mut program)
}

/// Runs a command to its end.
pub fn end_of(command: &mut Command) -> Run {
    let output = command.stdin(Stdio::null()).output().unwrap();
    Run {
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
        code: output.status.code(),
    }
}

pub fn free_addresses(count: usize) -> Vec<String> {
    ::common::processes::free_addresses(count).unwrap()
}

/// Processes that make a cluster, and room for more.
pub struct Processes {
    pub addresses: Vec<String>,
    pub https: Vec<String>,
    /// How many of them are the first cluster.
    first: usize,
    directory: PathBuf,
    /// More options of each node, by its id.
    options: Box<dyn Fn(usize) -> Vec<String>>,
    pub running: Vec<Option<Process>>,
}

impl Processes {
    /// Starts a cluster of this size, with room for `spare` more.
    pub fn start(
        name: &str,
        size: usize,
        spare: usize,
        options: impl Fn(usize) -> Vec<String> + 'static,
    ) -> Self {
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("raft-{name}"));
        let _ = std::fs::remove_dir_all(&directory);
        std::fs::create_dir_all(&directory).unwrap();
        let mut addresses = free_addresses(2 * (size + spare));
        let https = addresses.split_off(size + spare);
        let running = addresses.iter().map(|_| None).collect();
        let mut this = Self { addresses, https, first: size, directory, options: Box::new(options), running };
        for id in 1..=size {
            this.spawn(id);
        }
        // A founder that has not joined yet may need all the others, so no test may stop one before.
        for address in &this.https[..size] {
            eventually("a ready node", || http(address, "/ready").filter(|(code, _)| *code == 200));
        }
        this
    }

    /// The nodes of the first cluster, for `--nodes`.
    pub fn nodes(&self) -> String {
        let nodes: Vec<_> = (1..=self.first).map(|id| format!("{id}={}", self.addresses[id - 1])).collect();
        nodes.join(",")
    }

    pub fn directory(&self, id: usize) -> PathBuf {
        self.directory.join(id.to_string())
    }

    /// What starts a node on what its directory holds.
    pub fn serve(&self, id: usize) -> Command {
        let mut command = program();
        command.args(["serve", "--until-stdin-closes", "--id", &id.to_string()]);
        command.arg("--data").arg(self.directory(id)).args(["--http", &self.https[id - 1]]);
        if id <= self.first {
            command.args(["--nodes", &self.nodes()]);
        } else {
            command.args(["--join", &self.addresses[id - 1]]);
        }
        command.args((self.options)(id)).stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    }

    /// Starts a node and waits until it listens.
    pub fn spawn(&mut self, id: usize) {
        self.spawn_with(id, self.serve(id));
    }

    /// The same with a command of one's own.
    pub fn spawn_with(&mut self, id: usize, mut command: Command) {
        let log = self.directory.join(format!("{id}.log"));
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log).unwrap();
        let listening = format!("listening on {}", self.addresses[id - 1]);
        self.running[id - 1] = Some(Process::spawn(command.stderr(log)).expect_line(&listening));
    }

    /// Stops a node in good order.
    pub fn stop(&mut self, id: usize) {
        let mut process = self.running[id - 1].take().unwrap();
        // It ends when its stdin does.
        drop(process.child.stdin.take());
        assert!(process.wait().success());
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: usize) {
        self.running[id - 1].take().unwrap().kill();
    }

    /// Runs a command of the client.
    pub fn run(&self, arguments: &[&str]) -> Run {
        let nodes = self.nodes();
        run(["--nodes", &nodes].iter().chain(arguments))
    }

    /// Runs a command that has to succeed, and gives what it said.
    pub fn ok(&self, arguments: &[&str]) -> String {
        let run = self.run(arguments);
        assert_eq!(run.code, Some(0), "{arguments:?}: {run:?}");
        run.out
    }

    /// The node that leads, confirmed, as its HTTP says.
    pub fn leader(&self) -> usize {
        eventually("a leader", || {
            (1..=self.running.len()).find(|id| {
                self.running[id - 1].is_some()
                    && http(&self.https[id - 1], "/health").is_some_and(|(code, _)| code == 200)
            })
        })
    }
}
