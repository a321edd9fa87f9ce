//! Runs the tutorial's code, which `build/first_day.rs` extracts from its pages.
#![allow(clippy::print_stdout, reason = "the programs of the pages")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use tokio::net::TcpSocket;

macro_rules! tutorial_file {
    ($name:literal) => {
        include!(concat!(env!("OUT_DIR"), "/first_day/", $name));
    };
}

/// The crate that a reader has built by the end of the tutorial.
pub mod register {
    tutorial_file!("service.rs");
    tutorial_file!("fixed_client.rs");
}

/// The tutorial's crate as it is before the reader fixes the bug.
pub mod register_with_the_bug {
    pub use super::register::{RegisterClient, RegisterServer, Replica, Value};
    tutorial_file!("client.rs");
}

mod first_calls {
    use super::register;
    tutorial_file!("first_calls.rs");

    #[test]
    fn calls_succeed_with_a_majority() {
        main().unwrap();
    }
}

mod before_the_mend {
    use super::register_with_the_bug as register;
    tutorial_file!("failing_simulation.rs");
}

mod after_the_mend {
    use super::register;
    tutorial_file!("simulation.rs");
}

#[allow(dead_code, reason = "`main` would get the arguments of the test program")]
mod program {
    use super::register;
    tutorial_file!("program.rs");

    /// Runs the program with comma-separated `args`, in place of `main`.
    #[tokio::main]
    pub(super) async fn run_with(args: &str) {
        let args: Vec<_> = args.split(',').map(str::to_owned).collect();
        if let Err(error) = run(&args).await {
            panic!("error: {error:#}");
        }
    }
}

/// If this variable is set, the test binary acts as the tutorial's program, with the variable's value as its
/// arguments. This avoids building a separate binary.
const ARGUMENTS: &str = "FIRST_DAY_ARGUMENTS";

mod needs_unix_tools {
    use super::*;

    #[test]
    #[ignore = "needs OpenSSL 3"]
    fn three_processes_with_tls_survive_the_loss_of_one() {
        if let Ok(args) = env::var(ARGUMENTS) {
            return program::run_with(&args);
        }

        let version = Command::new("openssl").arg("version").output();
        assert!(version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL 3")), "install OpenSSL 3");

        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let script = concat!(env!("OUT_DIR"), "/first_day/certificates.sh");
        output_of(Command::new("sh").args(["-e", script]).current_dir(directory));
        let _ports = list_free_addresses(&directory.join("nodes.txt"));
        let mut nodes = Vec::from([1, 2, 3].map(|id| Node::start(directory, id)));

        for text in ["hello", "still here"] {
            output_of(&mut command(directory, &format!("write,{text}")));
            let read = output_of(&mut command(directory, "read"));
            assert!(read.lines().any(|line| line == text), "{read}");
            drop(nodes.remove(0));
        }

        let error = String::from_utf8(command(directory, "read").output().unwrap().stderr).unwrap();
        assert!(error.contains("error: example.Register.Read: quorum out of reach"), "{error}");
    }
}

/// A node's process, which is killed on drop.
struct Node(Child);

impl Node {
    /// Starts a node and waits until it is listening.
    fn start(directory: &Path, id: u32) -> Self {
        let mut node =
            Self(command(directory, &format!("node,{id}")).stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(node.0.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("listens")), "node {id} exited early");
        node
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes three free addresses to `file`. On Linux, the returned sockets reserve the ports until they are
/// dropped.
fn list_free_addresses(file: &Path) -> Vec<TcpSocket> {
    let sockets = [(); 3].map(|()| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    });

    let addresses = sockets.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
    fs::write(file, addresses.join("\n")).unwrap();

    // Only Linux lets a server listen on a port that another socket has bound but is not listening on.
    sockets.into_iter().filter(|_| cfg!(target_os = "linux")).collect()
}

fn command(directory: &Path, args: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--quiet", "--ignored", "--nocapture", "three_processes_with_tls"]);
    command.env(ARGUMENTS, args).current_dir(directory);
    command
}

/// Runs a command, checks that it succeeds, and returns its stdout.
fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
