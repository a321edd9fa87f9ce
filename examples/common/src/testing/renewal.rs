//! Renews the certificates of a running cluster of any example program.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use gorums::{Configuration, NodeId, PeerCertificates, Server};
use rcgen::date_time_ymd;
use tempfile::TempDir;
use test_support::{Ca, Issued, Polling, node_uri};
use tokio::runtime::Runtime;

use super::{MS, Process, SECOND, http};
use crate::options::node_list;
use crate::processes::free_addresses;

const POLLING: Polling = Polling { interval: MS.saturating_mul(20), limit: SECOND.saturating_mul(60) };
const NODES: [usize; 3] = [1, 2, 3];
const RENEWALS: usize = 10;
/// The nodes have to notice every renewal with a number divisible by this. The others are followed by SIGHUP,
/// which keeps the test short.
const UNSIGNALLED_EVERY: usize = 5;
const RELOADED: &str = "reloaded the TLS files";

/// Renews every node's certificate ten times and then rotates the CA, while a client keeps running the `write`
/// command. No write may fail, and afterwards both sides of a node must use the new files.
pub fn renew_under_load(program: fn() -> Command, write: &[&str]) {
    let [old_ca, new_ca] = ["ca", "ca"].map(Ca::new);
    let both = old_ca.pem.clone() + &new_ca.pem;
    let site = Site::new(program);
    site.install(0, &old_ca, &old_ca.pem);
    let mut processes = site.start();

    let old_client = site.client("old-client", &old_ca, &both);
    let new_client = site.client("new-client", &new_ca, &both);
    let client = Mutex::new(&old_client);
    let writes = AtomicUsize::new(0);

    thread::scope(|scope| {
        // The client stops when this guard is dropped, including during a panic.
        let renewing = Arc::new(());
        let is_renewing = Arc::downgrade(&renewing);
        let (site, client, writes) = (&site, &client, &writes);
        let load = scope.spawn(move || {
            while is_renewing.strong_count() > 0 {
                let directory = *client.lock().unwrap();
                let output = site.run(directory, "--timeout=30s", write);
                assert!(output.status.success(), "{output:?}");
                writes.fetch_add(1, SeqCst);
            }
        });

        // The first of two writes may have started earlier.
        let wait_for_new_write = || {
            let goal = writes.load(SeqCst) + 2;
            POLLING.until_blocking("a write", || load.is_finished() || writes.load(SeqCst) >= goal);
        };
        let renew = |version: usize, issuer: &Ca, trusted: &str| {
            let expiries = NODES.map(|id| site.expiry(id));
            site.install(version, issuer, trusted);
            if !version.is_multiple_of(UNSIGNALLED_EVERY) {
                for process in &processes {
                    process.signal("HUP");
                }
            }

            for (id, before) in NODES.into_iter().zip(expiries) {
                POLLING.until_blocking("a later expiry", || site.expiry(id) > before);
            }
            wait_for_new_write();
        };

        for version in 1..=RENEWALS {
            renew(version, &old_ca, &old_ca.pem);
        }

        renew(RENEWALS + 1, &old_ca, &both);
        *client.lock().unwrap() = &new_client;
        renew(RENEWALS + 2, &new_ca, &both);
        renew(RENEWALS + 3, &new_ca, &new_ca.pem);
    });

    let latest = version_name(RENEWALS + 3);
    for (id, process) in NODES.into_iter().zip(&mut processes) {
        assert_eq!(process.child.try_wait().unwrap(), None);
        assert!(!site.log(id).contains("cannot reload"), "{}", site.log(id));
        assert_eq!(site.name_presented_by_server(id, &new_ca), latest);
    }

    POLLING.until_blocking("a rejection of the old CA", || {
        let output = site.run(&old_client, "--timeout=1s", write);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("certificate")
    });

    // SIGHUP reloads even files that have not changed.
    let reloads = site.log(1).matches(RELOADED).count();
    processes[0].signal("HUP");
    POLLING.until_blocking("a reload", || site.log(1).matches(RELOADED).count() > reloads);

    // Node 1 is still using its first connections, so make it dial again.
    processes.truncate(1);
    assert_eq!(site.name_presented_by_client(2, &new_ca), latest);
}

/// Restarts one node with files that agree with each other, but not with its peers'. It must not be ready
/// until its files are fixed, and the other nodes must be ready meanwhile, even after a restart.
pub fn restart_with_rejected_files(program: fn() -> Command) {
    let [ca, other_ca] = ["ca", "other"].map(Ca::new);
    let site = Site::new(program);
    site.install(0, &ca, &ca.pem);
    let [mut first, mut second, _third] = site.start().try_into().unwrap();

    for (version, issuer, trusted) in [
        (1, &other_ca, other_ca.pem.clone()),
        // The node trusts its peers, so it learns of the rejection only after the handshake.
        (2, &other_ca, other_ca.pem.clone() + &ca.pem),
        (3, &other_ca, ca.pem.clone()),
    ] {
        first.kill();
        site.install_on(1, version, issuer, &trusted);
        first = site.spawn(1);
        let (code, reason) = POLLING.until_blocking("an answer", || site.readiness(1));
        assert_eq!(code, 503, "{reason}");

        second.kill();
        second = site.spawn(2);
        site.wait_until_ready(2);
        site.wait_until_ready(3);
        POLLING.until_blocking("an unready node", || site.readiness(1).is_some_and(|(code, _)| code == 503));
    }

    first.kill();
    site.install_on(1, 4, &ca, &ca.pem);
    let _first = site.spawn(1);
    site.wait_until_ready(1);
}

/// Lists the nodes under a host name, while the cluster keeps their IP addresses. A renewal must cover both.
pub fn renew_for_one_of_two_addresses(program: fn() -> Command) {
    let ca = Ca::new("ca");
    let mut site = Site::new(program);
    site.install(0, &ca, &ca.pem);
    let [mut first, _second, _third] = site.start().try_into().unwrap();

    first.kill();
    site.addresses[0] = site.addresses[0].replace("127.0.0.1", "localhost");
    let files = site.path("tls", 1);
    let issue = |hosts: &[&str]| {
        let issued = ca.issue(&[hosts, &[&node_uri(1)]].concat());
        fs::write(files.join("cert"), issued.certificate).unwrap();
        fs::write(files.join("key"), issued.key).unwrap();
    };
    issue(&["127.0.0.1", "localhost"]);
    let first = site.spawn(1);
    site.wait_until_ready(1);

    for (kept, dropped) in [("localhost", "127.0.0.1"), ("127.0.0.1", "localhost")] {
        issue(&[kept]);
        first.signal("HUP");

        let reason = format!("not valid for name \"{dropped}\"");
        POLLING.until_blocking(&reason, || site.log(1).contains(&reason));
    }
    assert!(!site.log(1).contains(RELOADED), "{}", site.log(1));
}

/// The addresses and files of a three-node cluster.
struct Site {
    program: fn() -> Command,
    addresses: Vec<String>,
    http_addresses: Vec<String>,
    root: TempDir,
}

impl Site {
    fn new(program: fn() -> Command) -> Self {
        let addresses = free_addresses(NODES.len()).unwrap();
        let http_addresses = free_addresses(NODES.len()).unwrap();
        Self { program, addresses, http_addresses, root: TempDir::new().unwrap() }
    }

    fn path(&self, name: &str, id: usize) -> PathBuf {
        self.root.path().join(format!("{name}-{id}"))
    }

    /// Gives each node new files by swapping a symbolic link, as Kubernetes updates a Secret. Each version
    /// expires later than the previous one.
    fn install(&self, version: usize, ca: &Ca, trusted: &str) {
        for id in NODES {
            self.install_on(id, version, ca, trusted);
        }
    }

    fn install_on(&self, id: usize, version: usize, ca: &Ca, trusted: &str) {
        let name = version_name(version);
        let issued = ca.issue_with(&["127.0.0.1", &name, &node_uri(id)], |params| {
            params.not_after = date_time_ymd(2100 + i32::try_from(version).unwrap(), 1, 1);
        });
        write_files(&self.path(&name, id), &issued, trusted);

        symlink(self.path(&name, id), self.path("next", id)).unwrap();
        fs::rename(self.path("next", id), self.path("tls", id)).unwrap();
    }

    /// Returns a new directory with a client's files.
    fn client(&self, name: &str, issuer: &Ca, trusted: &str) -> PathBuf {
        let directory = self.root.path().join(name);
        write_files(&directory, &issuer.issue(&[name]), trusted);
        directory
    }

    /// Returns a command that uses the TLS files in `directory`.
    fn command(&self, directory: &Path) -> Command {
        let mut command = (self.program)();
        command.args(["--nodes", &node_list((1..).zip(&self.addresses))]);
        for name in ["ca", "cert", "key"] {
            command.arg(format!("--tls-{name}")).arg(directory.join(name));
        }
        command
    }

    fn spawn(&self, id: usize) -> Process {
        super::founding::init_if_new((self.program)(), self.path("data", id));

        let mut command = self.command(&self.path("tls", id));
        command.args(["serve", "--id", &id.to_string(), "--http", &self.http_addresses[id - 1]]);
        command.arg("--data").arg(self.path("data", id));
        command.arg("--listen").arg(self.addresses[id - 1].replace("localhost", "127.0.0.1"));
        command.arg("--until-stdin-closes").stdin(Stdio::piped()).stdout(Stdio::null());
        Process::spawn(command.stderr(File::create(self.path("log", id)).unwrap()))
    }

    /// Starts the nodes, and waits until they are ready.
    fn start(&self) -> Vec<Process> {
        let processes = NODES.map(|id| self.spawn(id));
        for id in NODES {
            self.wait_until_ready(id);
        }
        processes.into()
    }

    fn readiness(&self, id: usize) -> Option<(u16, String)> {
        http(&self.http_addresses[id - 1], "/ready")
    }

    fn wait_until_ready(&self, id: usize) {
        POLLING.until_blocking("a ready node", || self.readiness(id).filter(|(code, _)| *code == 200));
    }

    fn run(&self, directory: &Path, timeout: &str, arguments: &[&str]) -> Output {
        self.command(directory).arg(timeout).args(arguments).output().unwrap()
    }

    fn log(&self, id: usize) -> String {
        fs::read_to_string(self.path("log", id)).unwrap()
    }

    /// Returns the value of a node's expiry metric.
    fn expiry(&self, id: usize) -> u64 {
        let (_, page) =
            POLLING.until_blocking("the metrics", || http(&self.http_addresses[id - 1], "/metrics"));
        let mut samples = page.lines().filter(|line| !line.starts_with('#'));
        let sample = samples.find_map(|line| line.split_once("_certificate_expiry_timestamp_seconds "));
        sample.unwrap().1.parse().unwrap()
    }

    /// Connects to a node as a client of `ca`, and returns the version name in the node's certificate.
    fn name_presented_by_server(&self, id: usize, ca: &Ca) -> String {
        let (identify, names) = record_names();
        let tls = ca.client_named(&["client"]).identify(identify);
        let builder = Configuration::builder().node(id as u32, self.addresses[id - 1].clone()).tls(tls);

        let runtime = Runtime::new().unwrap();
        let _configuration = runtime.block_on(builder.connect()).unwrap();
        names.recv_timeout(POLLING.limit).unwrap()
    }

    /// Takes the place of a stopped node, and returns the version name in the certificate of the first node
    /// that connects. The handshake succeeds only if that node trusts `ca`.
    fn name_presented_by_client(&self, id: usize, ca: &Ca) -> String {
        let (identify, names) = record_names();
        let tls = ca.mutual(&["127.0.0.1", &node_uri(id)]).identify(identify);

        let runtime = Runtime::new().unwrap();
        let server =
            runtime.block_on(Server::builder().tls(tls).bind(self.addresses[id - 1].as_str())).unwrap();
        runtime.spawn(server.serve());
        names.recv_timeout(POLLING.limit).unwrap()
    }
}

/// Returns the DNS name that identifies a version of the certificates.
fn version_name(version: usize) -> String {
    format!("version-{version}")
}

fn write_files(directory: &Path, issued: &Issued, trusted: &str) {
    fs::create_dir(directory).unwrap();
    fs::write(directory.join("ca"), trusted).unwrap();
    fs::write(directory.join("cert"), &issued.certificate).unwrap();
    fs::write(directory.join("key"), &issued.key).unwrap();
}

/// Returns an `identify` function, and a channel that receives the DNS name of each verified peer.
fn record_names() -> (impl Fn(&PeerCertificates) -> Option<NodeId> + Send + Sync, mpsc::Receiver<String>) {
    let (sender, names) = mpsc::channel();
    let identify = move |peer: &PeerCertificates| {
        let _ = sender.send(peer.dns_names().collect());
        peer.node_ids().first().copied()
    };
    (identify, names)
}
