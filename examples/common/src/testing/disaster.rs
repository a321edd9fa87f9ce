//! Follows the disaster recovery steps in the `raft` or `tso` README. Each of the three machines is simulated
//! by a directory and loopback ports.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use test_support::Polling;

use super::{Process, fixtures, http};
use crate::Directory;
use crate::options::node_list;
use crate::processes::free_addresses;

const POLLING: Polling = Polling { interval: Duration::from_millis(20), limit: Duration::from_secs(60) };

/// The program under test, with its README and a client. The client methods take the value for `--nodes`.
pub trait Subject {
    /// The name of the program.
    const NAME: &str;
    /// The text of the program's README.
    const README: &str;

    /// Returns a command that runs the program, without arguments.
    fn program() -> Command;
    /// Runs `raft member` with these arguments.
    fn change_members(nodes: &str, arguments: &[&str]);
    /// Performs a write that must be recorded in the log, and remembers it for verification.
    fn write(&mut self, nodes: &str);
    /// Checks that no write is lost.
    fn verify(&mut self, nodes: &str);
}

/// Stops a cluster in which node 3 has missed writes, and recovers it at new addresses using the README's
/// commands. Then deletes the recovered node's data, and checks that the node refuses to restart. Finally,
/// checks that only a deliberate command recovers the cluster again.
pub fn recover_and_lose_another_disk<S: Subject>(subject: &mut S) {
    let mut site = Site::new();
    let old_nodes = format!("--nodes={}", node_list((1..).zip(free_addresses(3).unwrap())));
    let start = |id| format!("{0} serve --id {id} --data /var/lib/{0} {old_nodes}", S::NAME);
    let old_list = &old_nodes["--nodes=".len()..];

    (1..=3).for_each(|id| super::founding::init(S::program(), site.machine(id).join(S::NAME)));
    (1..=3).for_each(|id| site.run::<S>(id, &start(id)));
    (1..=3).for_each(|id| site.wait_until_ready(id));
    subject.write(old_list);

    // Node 3 misses the remaining writes.
    site.running.remove(&3);
    for _ in 0..3 {
        subject.write(old_list);
    }

    let [stop, compare, recover, add, list] = steps(S::README);
    assert!(stop.is_empty(), "{stop:?}");
    site.running.clear();
    let last_entries = [1, 2, 3].map(|id| site.last_entry::<S>(id, &compare));
    assert!(last_entries[2] < last_entries[0].min(last_entries[1]), "{last_entries:?}");

    // A command that could be written before the cluster existed ends no cluster.
    let (unnamed, _) = recover[0].split_once(" --old-cluster").unwrap();
    (1..=3).for_each(|id| site.assert_refused::<S>(id, unnamed, "--old-cluster is missing"));

    // The README's commands recover from node 1. It has every write, because each majority included it.
    // Until the node starts, the recovery can be repeated.
    let first = recover[0].replace("<id>", &site.cluster_id::<S>(1));
    site.run::<S>(1, &first);
    site.run::<S>(1, &first);
    for line in &recover[1..] {
        site.run::<S>(1, line);
    }
    subject.verify(&site.nodes);

    for id in [2, 3] {
        for line in &add {
            site.run::<S>(id, &line.replace('2', &id.to_string()));
        }
        assert!(site.machine(id).join(format!("{}.old/log.redb", S::NAME)).exists());
    }

    subject.write(&site.nodes);

    let restart = |site: &mut Site, id: usize| {
        for line in &list {
            site.run::<S>(id, &line.replace("--id 1", &format!("--id {id}")));
        }
    };
    for id in 1..=3 {
        restart(&mut site, id);
        site.wait_until_ready(id);
    }
    subject.write(&site.nodes);

    // All machines reboot, with the recovery still in their start scripts.
    site.running.clear();
    for id in 1..=3 {
        site.assert_refused::<S>(id, &first, "but --old-cluster names");
        restart(&mut site, id);
    }
    (1..=3).for_each(|id| site.wait_until_ready(id));

    site.running.remove(&1);
    fs::remove_dir_all(site.machine(1).join(S::NAME)).unwrap();
    restart(&mut site, 1);

    let wiped = &mut site.running.get_mut(&1).unwrap().child;
    let status = POLLING.until_blocking("the wiped node exits", || wiped.try_wait().unwrap());
    assert_eq!(status.code(), Some(1));
    assert!(site.log(1).contains("raft member replace"), "{}", site.log(1));
    subject.verify(&site.nodes);

    // The dry run shows how to recover again, and that command cannot be left behind either.
    site.running.clear();
    let again = recover[0].replace("<id>", &site.cluster_id::<S>(2));
    site.run::<S>(2, &again);

    site.nodes = format!("2={}", site.addresses[0]);
    site.run::<S>(2, &format!("{0} serve --id 2 --data /var/lib/{0}", S::NAME));
    subject.verify(&site.nodes);
    site.running.clear();
    site.assert_refused::<S>(2, &again, "but --old-cluster names");
}

/// Returns the value for `--old-cluster` that a dry run of `program` prints for the directory `data`.
pub fn old_cluster(mut program: Command, data: impl AsRef<OsStr>) -> String {
    let output = program.args(["recover", "--dry-run", "--data"]).arg(data).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    let (_, rest) = report.split_once("--old-cluster ").unwrap_or_else(|| panic!("{output:?}"));
    rest.split('`').next().unwrap().to_owned()
}

/// Returns the commands in each numbered recovery step of the README, without their comments.
fn steps(readme: &str) -> [Vec<&str>; 5] {
    let (_, section) = readme.split_once("# Recovering from a disaster\n").unwrap();

    let mut steps = Vec::<Vec<_>>::new();
    for line in section.lines().take_while(|line| !line.starts_with('#')) {
        if line.starts_with(&format!("{}. ", steps.len() + 1)) {
            steps.push(Vec::new());
        } else if let Some(command) = line.strip_prefix("       ") {
            steps.last_mut().unwrap().extend(command.split(" #").next().map(str::trim));
        }
    }

    steps.try_into().unwrap()
}

/// Three simulated machines, numbered 1 to 3.
struct Site {
    running: BTreeMap<usize, Process>,
    root: Directory,
    /// The addresses that stand in for the README's new addresses.
    addresses: Vec<String>,
    http_addresses: Vec<String>,
    /// The node list set by the last `export` command.
    nodes: String,
}

impl Site {
    fn new() -> Self {
        let addresses = free_addresses(3).unwrap();
        let http_addresses = free_addresses(3).unwrap();
        let root = Directory::new(None, "disaster");
        Self { running: BTreeMap::new(), root, addresses, http_addresses, nodes: String::new() }
    }

    fn machine(&self, id: usize) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn cluster_id<S: Subject>(&self, id: usize) -> String {
        old_cluster(S::program(), self.machine(id).join(S::NAME))
    }

    /// Returns what a node has logged since it last started.
    fn log(&self, id: usize) -> String {
        fs::read_to_string(self.machine(id).with_extension("log")).unwrap()
    }

    fn wait_until_ready(&self, id: usize) {
        POLLING.until_blocking("a ready node", || {
            http(&self.http_addresses[id - 1], "/ready").filter(|(code, _)| *code == 200)
        });
    }

    /// Splits a README command into words, and substitutes this site's addresses and paths.
    fn words(&self, id: usize, line: &str) -> Vec<String> {
        let localize = |word: &str| {
            let word = word.replace("/var/lib", self.machine(id).to_str().unwrap());
            (1..)
                .zip(&self.addresses)
                .fold(word, |word, (n, address)| word.replace(&format!("10.1.0.{n}:7000"), address))
        };
        line.split(' ').map(localize).collect()
    }

    /// Runs a README command on a machine. A `serve` command first kills any node already running there.
    fn run<S: Subject>(&mut self, id: usize, line: &str) {
        let words = self.words(id, line);
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let variable = format!("{}_NODES", S::NAME.to_uppercase());

        match words[..] {
            ["export", setting] => {
                setting.strip_prefix(&format!("{variable}=")).unwrap().clone_into(&mut self.nodes);
            }
            ["mv", from, to] => fs::rename(from, to).unwrap(),
            ["raft", "member", ref arguments @ ..] if S::NAME == "raft" => {
                S::change_members(&self.nodes, arguments);
            }
            ["raft", "--nodes", nodes, "member", ref arguments @ ..] if nodes == format!("${variable}") => {
                S::change_members(&self.nodes, arguments);
            }
            [name, "serve", ..] if name == S::NAME => {
                self.running.remove(&id);

                let mut serve = S::program();
                serve.args(&words[1..]).args([
                    "--until-stdin-closes",
                    "--http",
                    &self.http_addresses[id - 1],
                ]);
                serve.envs((!self.nodes.is_empty()).then_some((variable, &self.nodes)));
                serve.stderr(File::create(self.machine(id).with_extension("log")).unwrap());
                self.running.insert(id, Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null())));
            }
            _ => drop(self.recover::<S>(id, line)),
        }
    }

    fn recover<S: Subject>(&self, id: usize, line: &str) -> String {
        let words = self.words(id, line);
        assert_eq!(words[..2], [S::NAME, "recover"]);

        let output = S::program().args(&words[1..]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{line}: {output:?}");
        assert!(text.contains("eep the other directories"), "{line}: {output:?}");

        text
    }

    /// Checks that a `recover` command fails for this reason, and changes nothing.
    fn assert_refused<S: Subject>(&self, id: usize, line: &str, reason: &str) {
        let contents = || fixtures::contents(self.machine(id).join(S::NAME));

        let before = contents();
        let output = S::program().args(&self.words(id, line)[1..]).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{line}: {output:?}");
        assert!(contents() == before, "the refused recovery changed directory {id}");
    }

    /// Returns the term and index that a dry run prints, and checks that the dry run changes nothing.
    fn last_entry<S: Subject>(&self, id: usize, step: &[&str]) -> (u64, u64) {
        let contents = || fixtures::contents(self.machine(id).join(S::NAME));

        let before = contents();
        let report = self.recover::<S>(id, step[0]);
        assert!(contents() == before, "the dry run changed directory {id}");

        let entry = report.lines().find_map(|line| line.strip_prefix("last entry: term ")).unwrap();
        let (term, index) = entry.split_once(", index ").unwrap();
        (term.parse().unwrap(), index.parse().unwrap())
    }
}
