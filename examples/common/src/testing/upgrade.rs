//! Clusters that mix nodes from the last release and the working tree. `.ci/upgrades` builds the release and
//! runs the tests that use them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use super::{Certificates, MS, Process, SECOND, report};
use crate::Directory;
use crate::options::node_list;
use crate::processes::free_addresses;

/// How many operations each client completes between two steps of an upgrade.
const OPERATIONS: usize = 20;

/// A version of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The last release, whose binaries are in the directory named by `GORUMS_RELEASE_BINARIES`.
    Old,
    /// The working tree.
    New,
}

/// A cluster of three node processes, with ids 1 to 3.
#[derive(Debug)]
pub struct Cluster {
    programs: [PathBuf; 2],
    addresses: Vec<String>,
    running: Mutex<[Option<Process>; 3]>,
    data: Directory,
    /// The TLS options of the clients, followed by those of each node. They are empty without TLS.
    tls: [Vec<String>; 4],
}

impl Cluster {
    /// Creates a cluster that can run `program` from the working tree, or the released binary of the same
    /// name. It does not use TLS, and no nodes are started yet.
    pub fn new(program: impl AsRef<Path>) -> Self {
        let release = std::env::var_os("GORUMS_RELEASE_BINARIES").expect("run this with .ci/upgrades");
        let new = program.as_ref().to_owned();
        let addresses = free_addresses(3).unwrap();

        Self {
            programs: [Path::new(&release).join(new.file_name().unwrap()), new],
            data: Directory::new(None, &format!("upgrade-{}", addresses[0].replace(':', "-"))),
            addresses,
            running: Mutex::default(),
            tls: Default::default(),
        }
    }

    /// Makes the nodes and the client commands use mutual TLS.
    #[must_use]
    pub fn with_tls(mut self) -> Self {
        let certificates = Certificates::new(self.data.path().join("tls"));
        self.tls[0] = certificates.options("client", None);
        for (id, tls) in self.tls.iter_mut().enumerate().skip(1) {
            *tls = certificates.options(&format!("node{id}"), Some(id));
        }
        self
    }

    /// Returns the ids and addresses of the nodes.
    pub fn nodes(&self) -> impl Iterator<Item = (u32, String)> + use<> {
        (1..).zip(self.addresses.clone())
    }

    fn command(&self, version: Version) -> Command {
        let mut command = Command::new(&self.programs[version as usize]);
        command.env_clear().args(["--nodes", &node_list(self.nodes())]);
        command
    }

    /// Starts a node with its existing data, and waits until it is listening.
    ///
    /// It listens on all interfaces, as a deployed node does. Without TLS, both versions get the variable
    /// that allows this, because an operator sets it before the upgrade.
    pub fn start(&self, id: usize, version: Version) {
        if version == Version::New {
            super::founding::init_if_new(self.command(version), self.data.path().join(id.to_string()));
        }

        let mut command = self.command(version);
        command.args(["serve", "--until-stdin-closes", "--id", &id.to_string(), "--data"]);
        command.arg(self.data.path().join(id.to_string())).stdin(Stdio::piped()).stdout(Stdio::piped());

        let wildcard = self.addresses[id - 1].replace("127.0.0.1", "0.0.0.0");
        command.args(["--listen", &wildcard]).args(&self.tls[id]);
        if self.tls[id].is_empty() {
            let program = self.programs[0].file_stem().unwrap().to_string_lossy();
            command.env(format!("{}_INSECURE", program.to_uppercase()), "true");
        }

        let listening = format!("listening on {wildcard}");
        self.running.lock().unwrap()[id - 1] = Some(Process::spawn(&mut command).expect_line(&listening));
    }

    /// Stops a node with SIGTERM.
    pub fn stop(&self, id: usize) {
        let mut process = self.running.lock().unwrap()[id - 1].take().unwrap();
        process.signal("TERM");
        assert!(process.wait().success(), "node {id} did not exit cleanly");
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&self, id: usize) {
        let mut process = self.running.lock().unwrap()[id - 1].take().unwrap();
        assert_eq!(process.child.try_wait().unwrap(), None, "node {id} had already exited");
        process.kill();
    }

    /// Runs a client command that must succeed, and returns its output. `line` contains the arguments,
    /// separated by spaces.
    pub fn run(&self, version: Version, line: &str) -> String {
        let output = self.command(version).args(&self.tls[0]).args(line.split(' ')).output().unwrap();
        let [out, error] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.success(), "{version:?} `{line}`: {out}{error}");
        out.into_owned()
    }

    /// Like [`run`](Self::run), but returns the number at the start of the output.
    pub fn number(&self, version: Version, line: &str) -> u64 {
        let output = self.run(version, line);
        let number = output.split_whitespace().next().and_then(|word| word.parse().ok());
        number.unwrap_or_else(|| panic!("{version:?} `{line}`: {output}"))
    }

    /// Starts old nodes, and upgrades them one at a time, killing the second instead of stopping it cleanly.
    /// Then kills and restarts all nodes together.
    ///
    /// Meanwhile, clients of both versions repeatedly run `operation` and the `load` command, whose
    /// connections stay open across upgrade steps. A majority is always up, so no call may fail.
    pub fn upgrade(&self, load: &str, operation: impl Fn(Version) + Sync) {
        (1..=3).for_each(|id| self.start(id, Version::Old));
        operation(Version::Old);

        let done = &[const { AtomicUsize::new(0) }; 2];
        let operation = &operation;
        thread::scope(|scope| {
            // The clients stop when this guard is dropped, including during a panic.
            let upgrading = Arc::new(());
            let clients = [Version::Old, Version::New].map(|version| {
                [false, true].map(|is_load| {
                    let upgrading = Arc::downgrade(&upgrading);
                    scope.spawn(move || {
                        while upgrading.strong_count() > 0 {
                            if is_load {
                                self.run(version, load);
                            } else {
                                operation(version);
                                done[version as usize].fetch_add(1, SeqCst);
                            }
                        }
                    })
                })
            });

            let wait_for_progress = || {
                let goals = done.each_ref().map(|done| done.load(SeqCst) + OPERATIONS);
                // A client may back off for this long before it reconnects to a restarted node.
                let settled = Instant::now() + gorums::Backoff::default().max + SECOND;
                while Instant::now() < settled
                    || done.iter().zip(goals).any(|(done, goal)| done.load(SeqCst) < goal)
                {
                    assert!(
                        !clients.iter().flatten().any(thread::ScopedJoinHandle::is_finished),
                        "a client has failed"
                    );
                    thread::sleep(20 * MS);
                }
            };

            wait_for_progress();
            for id in 1..=3 {
                if id == 2 {
                    self.kill(id);
                } else {
                    self.stop(id);
                }
                wait_for_progress();
                self.start(id, Version::New);
                wait_for_progress();
            }
        });

        (1..=3).for_each(|id| self.kill(id));
        (1..=3).for_each(|id| self.start(id, Version::New));
        operation(Version::Old);
        operation(Version::New);

        report("operations completed by the old and new clients", &format!("{done:?}"));
    }

    /// Upgrades a key-value store. Each client version increments a counter that the other version reads, and
    /// writes keys that are read back at the end.
    pub fn upgrade_store(&self) {
        let acknowledged = [const { AtomicU64::new(0) }; 2];
        self.upgrade("bench --clients 2 --keys 100 --duration 12s", |version| {
            let own = version as usize;
            let other = 1 - own;
            let next = acknowledged[own].load(SeqCst) + 1;
            self.run(version, &format!("put key{own}/{next} {next}"));
            self.run(version, &format!("put count{own} {next}"));
            acknowledged[own].store(next, SeqCst);

            let least = acknowledged[other].load(SeqCst);
            if least > 0 {
                let read = self.number(version, &format!("get count{other}"));
                let possible = least..=acknowledged[other].load(SeqCst) + 1;
                assert!(possible.contains(&read), "{version:?} read {read}, expected {possible:?}");
            }
        });

        for (writer, reader) in [Version::New, Version::Old].into_iter().enumerate() {
            for number in 1..=acknowledged[writer].load(SeqCst) {
                assert_eq!(self.number(reader, &format!("get key{writer}/{number}")), number);
            }
        }
    }
}
