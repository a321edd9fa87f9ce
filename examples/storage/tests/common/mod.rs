//! Helpers that run the `storage` program.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)]

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use ::common::testing::{limited, without_environment};
use gorums::membership::Members;
use gorums::{CallOptions, Configuration, Retry};
use storage::Store;
use test_support::Process;

/// Returns a command for the program that inherits no `STORAGE_*` variables.
pub fn program() -> Command {
    let mut program = without_environment(Command::new(env!("CARGO_BIN_EXE_storage")), "STORAGE_");
    program.env_remove("NO_COLOR").stdin(Stdio::null());
    program
}

/// The output and exit code of a run.
#[derive(Debug)]
pub struct Run {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

/// Checks that the run exited with code 1 and printed `reason` to stderr.
#[track_caller]
pub fn assert_failed(run: &Run, reason: &str) {
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.err.contains(reason), "{run:?}");
}

impl From<Output> for Run {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }
}

pub fn run(arguments: &[&str]) -> Run {
    program().args(arguments).output().unwrap().into()
}

/// Runs `commands` against the given servers.
pub fn run_on(servers: &[&str], commands: &str) -> Run {
    run(&["--nodes", &servers.join(","), "-e", commands])
}

/// Runs the program against four in-process servers.
pub fn run_temporary(arguments: &[&str]) -> Run {
    run(&[&["--temporary"], arguments].concat())
}

/// Runs a script from stdin against four in-process servers.
pub fn script(script: &[u8]) -> Run {
    piped(&["--temporary"], script).into()
}

/// Runs the program with `input` on its stdin.
pub fn piped(arguments: &[&str], input: &[u8]) -> Output {
    let mut program = program();
    program.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let mut child = program.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

/// Starts the program with stdin, stdout and stderr piped.
pub fn spawn_program(arguments: &[&str]) -> Process {
    Process::spawn_piped(program().args(arguments))
}

/// A server process that accepts calls.
pub struct Server {
    pub process: Process,
    pub address: String,
}

impl Server {
    /// Starts a server, passing `options` to the `serve` command.
    pub fn start(options: &[&str]) -> Self {
        Self::listening(spawn_program(&[&["serve"], options].concat()))
    }

    /// Starts a server from a shell that first runs `setup`, for example to set limits or variables.
    pub fn start_with(options: &[&str], setup: &str) -> Self {
        let mut program = program();
        program.arg("serve").args(options);
        Self::listening(Process::spawn_piped(&mut limited(&program, setup)))
    }

    /// Waits until the process prints the address that it listens on.
    fn listening(mut process: Process) -> Self {
        let line = process.line();
        let address = line.strip_prefix("listening on ").unwrap_or_else(|| panic!("{line:?}")).to_owned();
        Self { process, address }
    }

    /// Starts a single server.
    pub fn alone() -> Self {
        Self::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--in-memory", "--quiet"])
    }

    /// Starts `size` servers and waits until they are connected to each other.
    pub fn cluster(size: usize) -> Vec<Self> {
        let addresses = free_addresses(size);
        let start = |id: usize| {
            Self::start(&["--id", &id.to_string(), "--nodes", &addresses.join(","), "--in-memory"])
        };
        let mut servers: Vec<_> = (1..=size).map(start).collect();

        for server in &mut servers {
            server.process.wait_for_log(&format!("{size} of {size} nodes are connected"));
        }
        servers
    }
}

/// Returns unused addresses, for servers that must know each other's address before they start.
pub fn free_addresses(count: usize) -> Vec<String> {
    ::common::processes::free_addresses(count).unwrap()
}

/// Creates a client that retries until the deadline, so that it waits for nodes that are still starting.
pub fn store(addresses: &[String]) -> Store {
    let options = CallOptions::new().timeout(Duration::from_secs(20)).retry(Retry::until_deadline());
    let all = Configuration::builder().nodes(addresses).call_options(options).connect_lazy().unwrap();
    Store::new(Members::new(all))
}

/// The addresses and data directories of a cluster, which initially has three nodes.
pub struct Cluster {
    pub data: PathBuf,
    pub addresses: Vec<String>,
}

impl Cluster {
    pub fn new(name: &str) -> Self {
        let data = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        let _ = fs::remove_dir_all(&data);
        Self { data, addresses: free_addresses(3) }
    }

    /// Runs the program with the cluster's addresses in `--nodes`.
    pub fn run(&self, arguments: &[&str]) -> Run {
        run(&[&["--nodes", &self.addresses.join(","), "--timeout", "20s"], arguments].concat())
    }

    /// Runs the program, checks that it succeeds, and returns its stdout.
    pub fn ok(&self, arguments: &[&str]) -> String {
        let run = self.run(arguments);
        assert_eq!(run.code, Some(0), "{arguments:?}: {run:?}");
        run.out
    }

    /// Starts node `id` on its data directory, after `init` if that does not exist.
    pub fn start(&self, id: usize) -> Server {
        self.start_with(id, "true")
    }

    /// Starts node `id` from a shell that first runs `setup`, for example to set limits or variables.
    pub fn start_with(&self, id: usize, setup: &str) -> Server {
        let id = id.to_string();
        let data = self.data.join(&id);
        let nodes = self.addresses.join(",");
        ::common::testing::founding::init_if_new(program(), &data);

        let options = ["--id", &id, "--nodes", &nodes, "--data", data.to_str().unwrap(), "--quiet"];
        Server::start_with(&options, setup)
    }
}
