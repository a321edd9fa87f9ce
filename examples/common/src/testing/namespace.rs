//! Runs nodes as processes in network namespaces, so that tests can make the kernel drop packets between
//! them.
//!
//! The test re-executes itself in a namespace that contains a bridge. Each node has its own namespace, which
//! is connected to the bridge. The namespaces are unnamed, and all processes share one PID namespace, so
//! nothing is left behind when the test ends, even after a crash.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::future::Future;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::{Process, alone_blocking};
use crate::options::node_list;

/// The environment variable that marks the child process that runs inside the network namespace containing
/// the bridge.
const INSIDE: &str = "GORUMS_NAMESPACE";
/// The command prefix that runs a program in new namespaces.
const UNSHARE: &str = "unshare --net --pid --fork --kill-child --mount-proc";
/// The number of the host that runs the test and its clients.
pub const CLIENTS: u32 = 254;

/// The links whose packets are dropped, as `(from, to)` pairs of hosts.
pub type Cuts = BTreeSet<(u32, u32)>;

/// Runs a test in a namespace; `test` is its full name. The test fails unless it runs as root and the `ip`,
/// `iptables`, `unshare` and `nsenter` commands are available.
pub fn run(test: &str, inside: impl Future<Output = ()>) {
    if std::env::var_os(INSIDE).is_some() {
        shell(&format!(
            "ip link set lo up && ip link add name bridge type bridge && ip addr add {}/24 dev bridge && \
             ip link set bridge up",
            ip(CLIENTS)
        ))
        .unwrap();

        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        return runtime.block_on(inside);
    }

    // A misspelled name would match no test, and the child process would still report success.
    let mut list = Command::new(std::env::current_exe().unwrap());
    let listed = list.args(["--list", "--exact", test]).output().unwrap().stdout;
    assert!(listed.starts_with(test.as_bytes()), "test {test} not found");

    let probe = format!(
        "nsenter --version && {UNSHARE} sh -c 'ip link add name bridge type bridge && ip link add type veth && \
         echo \"*filter\n-A INPUT -s 10.77.0.1 -j DROP\nCOMMIT\" | iptables-restore'"
    );
    shell(&probe).expect("this test needs network namespaces: run it as root");

    let _alone = alone_blocking();
    let mut words = UNSHARE.split(' ');
    let mut command = Command::new(words.next().unwrap());
    command.args(words).arg(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--include-ignored", "--nocapture", "--test-threads=1"]).env(INSIDE, "1");
    assert!(command.status().unwrap().success(), "the test failed in its namespace");
}

/// Runs a shell command. If it fails, the error contains its stderr output.
fn shell(command: &str) -> Result<(), String> {
    let output = Command::new("sh").args(["-c", command]).output().map_err(|error| format!("sh: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{} (command: {command})", String::from_utf8_lossy(&output.stderr).trim()))
}

fn ip(host: u32) -> String {
    format!("10.77.0.{host}")
}

/// A set of hosts, each running one node. Node ids start at 1.
#[derive(Debug)]
pub struct Hosts {
    program: &'static str,
    options: Vec<String>,
    directory: PathBuf,
    /// The number of nodes that the cluster started with.
    initial_members: u32,
    all: Vec<Host>,
}

#[derive(Debug)]
struct Host {
    /// The process that created the namespace, and keeps it alive until its stdin closes.
    keeper: Process,
    node: Option<Process>,
}

impl Hosts {
    /// Starts a cluster by running `program serve` with `options` on each host. Data and logs are stored in
    /// `directory`, which is emptied first.
    pub fn start(
        directory: impl Into<PathBuf>,
        initial_members: u32,
        program: &'static str,
        options: &[&str],
    ) -> Self {
        let directory = directory.into();
        // The directory may not exist yet.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).unwrap();

        let options = options.iter().map(|option| (*option).to_owned()).collect();
        let mut this = Self { program, options, directory, initial_members, all: Vec::new() };
        (1..=initial_members).for_each(|_| drop(this.add()));
        this
    }

    /// Starts a node on a new host, and returns its id and address. A node that is not an initial member is
    /// not listed in `--nodes`, and gets `--listen` instead.
    pub fn add(&mut self) -> (u32, String) {
        let id = self.all.len() as u32 + 1;
        self.all.push(Host::new(id));
        self.spawn(id);
        (id, address(id))
    }

    /// Returns the ids and addresses of the initial members.
    pub fn nodes(&self) -> Vec<(u32, String)> {
        (1..=self.initial_members).map(|id| (id, address(id))).collect()
    }

    /// Returns the initial members, formatted for `--nodes`.
    pub fn nodes_option(&self) -> String {
        node_list(self.nodes())
    }

    /// Starts a node with the data in its directory, and waits until it is listening.
    pub fn spawn(&mut self, id: u32) {
        let log = self.directory.join(format!("{id}.log"));
        let log = OpenOptions::new().create(true).append(true).open(log).unwrap();

        let host = &mut self.all[id as usize - 1];
        if id <= self.initial_members {
            super::founding::init_if_new(host.command(self.program), self.directory.join(id.to_string()));
        }

        let mut command = host.command(self.program);
        command.args(["serve", "--insecure", "--until-stdin-closes", "--id", &id.to_string()]);
        let nodes = node_list((1..=self.initial_members).map(|id| (id, address(id))));
        command.args(["--nodes", &nodes, "--data"]).arg(self.directory.join(id.to_string()));
        if id > self.initial_members {
            command.args(["--listen", &address(id)]);
        }
        command.args(&self.options).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);

        let node = Process::spawn(&mut command).expect_line(&format!("listening on {}", address(id)));
        host.node = Some(node);
    }

    /// Returns a node's process, or `None` if it was killed.
    pub fn node(&mut self, id: u32) -> &mut Option<Process> {
        &mut self.all[id as usize - 1].node
    }

    /// Drops the packets on exactly these links. Neither side gets an error.
    pub fn cut(&self, cuts: &Cuts) {
        for host in (1..=self.all.len() as u32).chain([CLIENTS]) {
            let mut restore = match self.all.get(host as usize - 1) {
                Some(host) => host.command("iptables-restore"),
                None => Command::new("iptables-restore"),
            };
            let mut restore = restore.stdin(Stdio::piped()).spawn().unwrap();

            let mut rules = "*filter\n".to_owned();
            for (from, _) in cuts.iter().filter(|(_, to)| *to == host) {
                rules.extend(["-A INPUT -s ", &ip(*from), " -j DROP\n"]);
            }
            rules.push_str("COMMIT\n");

            restore.stdin.take().unwrap().write_all(rules.as_bytes()).unwrap();
            assert!(restore.wait().unwrap().success(), "{rules}");
        }
    }

    /// Writes a log file next to the nodes' logs.
    pub fn write_log(&self, name: &str, text: &str) {
        fs::write(self.directory.join(name), text).unwrap();
    }
}

fn address(id: u32) -> String {
    format!("{}:7000", ip(id))
}

impl Host {
    fn new(id: u32) -> Self {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo made; exec cat"]);
        let keeper = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).expect_line("made");

        let pid = keeper.child.id();
        let ip = ip(id);
        shell(&format!(
            "ip link add port{id} type veth peer name uplink netns {pid} && ip link set port{id} master bridge up && \
             nsenter -t {pid} -n sh -c 'ip link set lo up && ip addr add {ip}/24 dev uplink && ip link set uplink up'"
        ))
        .unwrap();

        Self { keeper, node: None }
    }

    /// Returns a command that runs `program` on this host, with only `PATH` in its environment.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.keeper.child.id().to_string(), "-n", program]).env_clear();
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }
}
