//! Runs servers in a separate network namespace, where the test can drop their packets.
//!
//! A test re-executes itself in a namespace for its clients, and from there again in a namespace for its
//! servers. Both namespaces are anonymous, so they disappear with their processes, however those exit.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

const ROLE: &str = "GORUMS_NAMESPACE";
const CLIENT_ADDRESS: &str = "10.77.0.1/24";
const SERVER_ADDRESS: &str = "10.77.0.2/24";
/// The address that the servers listen on.
pub(crate) const SERVERS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);

/// The role of the current process in a test.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The original process, which runs outside any namespace.
    Outside,
    Client,
    Server,
}

pub(crate) fn role() -> Role {
    match std::env::var(ROLE).as_deref() {
        Ok("client") => Role::Client,
        Ok("server") => Role::Server,
        _ => Role::Outside,
    }
}

/// Returns a command that runs `test` again in a new namespace.
fn this_test(test: &str, role: &str) -> Command {
    let mut command = Command::new("unshare");
    command.arg("--net").arg(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--include-ignored", "--nocapture", "--test-threads=1"]).env(ROLE, role);
    command
}

/// Runs a command, and returns its error output if it fails.
fn run(command: &[&str]) -> Result<(), String> {
    let output = Command::new(command[0]).args(&command[1..]).output();
    let output = output.map_err(|error| format!("{}: {error}", command[0]))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{}: {}", command.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}

/// Returns the reason why namespaces are unavailable, if they are. They require root and a few tools.
pub(crate) fn missing() -> Option<String> {
    run(&["nsenter", "--version"]).err().or_else(|| {
        let probe = "ip link add near type veth peer name far && iptables -A INPUT -p tcp -j DROP";
        run(&["unshare", "--net", "sh", "-c", probe]).err()
    })
}

/// Runs `test` in the clients' namespace, and panics if it fails. Prints the output lines that contain the
/// `figures` prefix.
pub(crate) fn run_client(test: &str, figures: &str) {
    let output = this_test(test, "client").stderr(Stdio::inherit()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);

    // The test harness starts the line with the test's name, so strip everything before the prefix.
    let figures = stdout.lines().filter_map(|line| line.find(figures).map(|start| &line[start..]));
    figures.for_each(|line| println!("{line}"));

    assert!(output.status.success(), "failed in its namespace:\n{stdout}");
}

/// The process that runs the servers, in a namespace that is linked to the current one.
pub(crate) struct Servers {
    process: Child,
}

impl Servers {
    /// Runs `test` as the server process, and returns once that process reports that it is ready.
    pub(crate) fn start(test: &str) -> Self {
        let mut command = this_test(test, "server");
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let servers = Self { process };
        let ready = stdout.lines().map_while(Result::ok).any(|line| line.ends_with(READY));
        assert!(ready, "the server process exited early");

        // Link the two namespaces with a veth pair.
        let pid = servers.pid();
        run(&["ip", "link", "add", "near", "type", "veth", "peer", "name", "far", "netns", &pid]).unwrap();
        run(&["ip", "addr", "add", CLIENT_ADDRESS, "dev", "near"]).unwrap();
        run(&["ip", "link", "set", "near", "up"]).unwrap();
        servers.inside(&["ip", "addr", "add", SERVER_ADDRESS, "dev", "far"]);
        servers.inside(&["ip", "link", "set", "far", "up"]);

        servers
    }

    fn pid(&self) -> String {
        self.process.id().to_string()
    }

    /// Runs a command in the servers' namespace.
    fn inside(&self, command: &[&str]) {
        let pid = self.pid();
        run(&[&["nsenter", "-t", &pid, "-n"], command].concat()).unwrap();
    }

    /// Starts or stops silently dropping all packets to and from `port`.
    pub(crate) fn drop_packets(&self, port: u16, drop: bool) {
        let change = if drop { "-I" } else { "-D" };
        let port = port.to_string();
        self.inside(&["iptables", change, "INPUT", "-p", "tcp", "--dport", &port, "-j", "DROP"]);
        self.inside(&["iptables", change, "OUTPUT", "-p", "tcp", "--sport", &port, "-j", "DROP"]);
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // The process normally exits when its stdin closes. Kill it in case it hangs.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

const READY: &str = "the servers are ready";

/// Reports that the servers are ready, then waits until the parent process exits or closes stdin.
pub(crate) async fn serve_until_parent_ends() {
    println!("{READY}");
    let wait = || std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    let _ = tokio::task::spawn_blocking(wait).await;
}
