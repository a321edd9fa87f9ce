//! Runs nodes as processes on free loopback ports.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub use ::common::testing::{Process, http};
use ::common::testing::{founding, without_environment};
pub use test_support::blocking::eventually;

/// How long an operation may take before a test fails.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Returns a command for the program that ignores any `RAFT_` variables in the test's environment.
pub fn program() -> Command {
    without_environment(Command::new(env!("CARGO_BIN_EXE_raft")), "RAFT_")
}

/// The output and exit code of a finished command.
#[derive(Debug)]
pub struct Run {
    pub out: String,
    pub err: String,
    pub code: Option<i32>,
}

/// Runs the program with these arguments, and waits for it to exit.
pub fn run<S: AsRef<std::ffi::OsStr>>(arguments: impl IntoIterator<Item = S>) -> Run {
    let mut program = program();
    program.args(arguments);
    run_command(&mut program)
}

/// Runs a command, and waits for it to exit.
pub fn run_command(command: &mut Command) -> Run {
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

/// A cluster of node processes, with spare addresses for additional nodes.
pub struct Processes {
    pub addresses: Vec<String>,
    pub http_addresses: Vec<String>,
    /// The number of initial members.
    initial_size: usize,
    directory: PathBuf,
    /// Returns extra command-line options for the node with the given id.
    options: Box<dyn Fn(usize) -> Vec<String>>,
    pub running: Vec<Option<Process>>,
}

impl Processes {
    /// Starts a cluster of `size` nodes, and reserves addresses for `spare` more.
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
        let http_addresses = addresses.split_off(size + spare);
        let running = addresses.iter().map(|_| None).collect();
        let mut this = Self {
            addresses,
            http_addresses,
            initial_size: size,
            directory,
            options: Box::new(options),
            running,
        };
        for id in 1..=size {
            founding::init(program(), this.directory(id));
            this.spawn(id);
        }

        // An initial member that has not joined yet may need all of its peers to be up. Wait until every node
        // is ready, so that a test can safely stop any of them.
        for address in &this.http_addresses[..size] {
            eventually("a ready node", || http(address, "/ready").filter(|(code, _)| *code == 200));
        }
        this
    }

    /// Returns the initial members, formatted for `--nodes`.
    pub fn nodes(&self) -> String {
        let nodes: Vec<_> =
            (1..=self.initial_size).map(|id| format!("{id}={}", self.addresses[id - 1])).collect();
        nodes.join(",")
    }

    pub fn directory(&self, id: usize) -> PathBuf {
        self.directory.join(id.to_string())
    }

    /// Returns the command that starts a node with the data in its directory.
    pub fn serve(&self, id: usize) -> Command {
        let mut command = program();
        command.args(["serve", "--until-stdin-closes", "--id", &id.to_string()]);
        command.arg("--data").arg(self.directory(id)).args(["--http", &self.http_addresses[id - 1]]);

        command.args(["--nodes", &self.nodes()]);
        if id > self.initial_size {
            command.args(["--join", &self.addresses[id - 1]]);
        }
        command.args((self.options)(id)).stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    }

    /// Starts a node, and waits until it is listening.
    pub fn spawn(&mut self, id: usize) {
        self.spawn_with(id, self.serve(id));
    }

    /// Like [`spawn`](Self::spawn), but with a custom command.
    pub fn spawn_with(&mut self, id: usize, mut command: Command) {
        let log = self.directory.join(format!("{id}.log"));
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log).unwrap();

        let listening = format!("listening on {}", self.addresses[id - 1]);
        self.running[id - 1] = Some(Process::spawn(command.stderr(log)).expect_line(&listening));
    }

    /// Stops a node gracefully.
    pub fn stop(&mut self, id: usize) {
        let mut process = self.running[id - 1].take().unwrap();
        // The node exits when its stdin closes.
        drop(process.child.stdin.take());
        assert!(process.wait().success());
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: usize) {
        self.running[id - 1].take().unwrap().kill();
    }

    /// Runs a client command against the initial members.
    pub fn run(&self, arguments: &[&str]) -> Run {
        let nodes = self.nodes();
        run(["--nodes", &nodes].iter().chain(arguments))
    }

    /// Runs a client command that must succeed, and returns its output.
    pub fn ok(&self, arguments: &[&str]) -> String {
        let run = self.run(arguments);
        assert_eq!(run.code, Some(0), "{arguments:?}: {run:?}");
        run.out
    }

    /// Waits until a node's `/health` endpoint reports it as the confirmed leader, and returns its id.
    pub fn leader(&self) -> usize {
        eventually("a leader", || {
            (1..=self.running.len()).find(|id| {
                self.running[id - 1].is_some()
                    && http(&self.http_addresses[id - 1], "/health").is_some_and(|(code, _)| code == 200)
            })
        })
    }
}
