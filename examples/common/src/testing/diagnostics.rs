//! Checks, on a single-node cluster, for problems that every example program must report.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

use rcgen::SanType;
use tempfile::TempDir;
use test_support::Polling;

use super::{Certificates, MS, Process, SECOND, http, limited};
use crate::processes::free_addresses;

const DAY: Duration = Duration::from_hours(24);
const POLLING: Polling = Polling { interval: MS.saturating_mul(50), limit: SECOND.saturating_mul(60) };

/// A single-node cluster of an example program, with a temporary data directory.
#[derive(Debug)]
pub struct SingleNode {
    process: Process,
    program: fn() -> Command,
    nodes: String,
    http_address: String,
    data: PathBuf,
    _directory: TempDir,
}

impl SingleNode {
    /// Starts the node with a umask of 0, and waits until it is ready.
    pub fn start(program: fn() -> Command, options: &[String]) -> Self {
        let node = Self::spawn(program, options);
        node.wait_for_page("/ready", 200);
        node
    }

    fn spawn(program: fn() -> Command, options: &[String]) -> Self {
        let directory = TempDir::new().unwrap();
        let [address, http_address] = free_addresses(2).unwrap().try_into().unwrap();
        let nodes = format!("--nodes=1={address}");
        let data = directory.path().join("new/data");

        let mut init = program();
        init.args(["init", "--data"]).arg(&data);
        assert!(limited(&init, "umask 0").output().unwrap().status.success());

        let mut serve = program();
        serve
            .args([&nodes, "serve", "--id=1", "--until-stdin-closes", "--http", &http_address, "--data"])
            .arg(&data)
            .args(options);
        let process = Process::spawn(&mut limited(&serve, "umask 0"));

        Self { process, program, nodes, http_address, data, _directory: directory }
    }

    /// Runs a client command.
    pub fn run(&self, arguments: &[&str]) -> Output {
        (self.program)().args([&self.nodes, "--timeout=20s"]).args(arguments).output().unwrap()
    }

    /// Checks that only the owner can access the data directory. Then deletes it, and checks that the node
    /// reports the loss.
    pub fn lose_directory(&self) {
        let files = self.data.read_dir().unwrap().map(|file| file.unwrap().path());
        for path in files.chain([self.data.clone()]) {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
        }

        fs::remove_dir_all(&self.data).unwrap();

        for page in ["/ready", "/health"] {
            assert!(self.wait_for_page(page, 503).contains(".redb was deleted"));
        }
        self.assert_status(&[], ".redb was deleted");

        // A restart would lose the only copy of the data.
        self.wait_for_page("/live", 200);
    }

    /// Checks that a store rejects writes after losing its directory, and that the `read` command still
    /// prints the value of key `k`.
    pub fn lose_stored_data(&self, read: &[&str]) {
        assert!(self.run(&["put", "k", "saved"]).status.success());
        self.lose_directory();

        for write in [&["put", "k", "lost"][..], &["delete", "k"]] {
            let rejected = self.run(write);
            assert!(!rejected.status.success(), "{rejected:?}");
            assert!(String::from_utf8_lossy(&rejected.stderr).contains("was deleted"), "{rejected:?}");
        }

        let read = self.run(read);
        assert!(read.status.success(), "{read:?}");
        assert!(String::from_utf8_lossy(&read.stdout).contains("saved"), "{read:?}");
    }

    /// Freezes the node, whose kernel still accepts connections, and checks that `status` suggests this cause.
    pub fn freeze(&self) {
        self.process.signal("STOP");

        // This timeout expires before the connection attempt fails.
        let output = (self.program)().args([&self.nodes, "--timeout=500ms", "status"]).output().unwrap();

        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("is the node frozen"), "{text}");
    }

    /// Checks that `get-file` returns exactly what `put-file` stored, and leaves the output file unchanged if
    /// the key has no value.
    pub fn round_trip_files(&self) {
        let directory = TempDir::new().unwrap();
        let [source, copy] = ["source", "copy"].map(|name| directory.path().join(name).display().to_string());

        for value in [(0..=255).collect(), Vec::new(), b"line\r\n".to_vec()] {
            fs::write(&source, &value).unwrap();
            assert!(self.run(&["put-file", "file", &source]).status.success());

            assert_eq!(self.run(&["get-file", "file", "-"]).stdout, value);
            assert!(self.run(&["get-file", "file", &copy]).status.success());
            assert!(!self.run(&["get-file", "missing", &copy]).status.success());
            assert_eq!(fs::read(&copy).unwrap(), value);
        }
    }

    /// Hangs the node's `stat` calls, as a lost network volume does, and checks that it reports this and still
    /// answers. Needs `strace`.
    pub fn hang_file_system(&self) {
        let calls = "statx,newfstatat,statfs";
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            "-o/dev/null",
            &format!("-etrace={calls}"),
            &format!("-einject={calls}:delay_enter=300s"),
        ]);
        strace.arg("-P").arg(&self.data).arg(format!("-p{}", self.process.child.id()));
        let mut strace = Process::spawn_piped(&mut strace);
        strace.wait_for_log("attached");

        assert!(self.wait_for_page("/ready", 503).contains("the disk hangs"));
        assert!(self.wait_for_page("/metrics", 200).contains("_disk_hung 1\n"));
        self.wait_for_page("/live", 200);

        drop(strace);
        self.wait_for_page("/ready", 200);
    }

    fn wait_until_unready(&self, reason: &str) {
        POLLING.until_blocking(reason, || self.wait_for_page("/ready", 503).contains(reason));
    }

    fn wait_for_metric(&self, sample: &str) {
        POLLING.until_blocking(sample, || {
            self.wait_for_page("/metrics", 200).lines().any(|line| line == sample)
        });
    }

    fn wait_for_page(&self, path: &str, expected: u16) -> String {
        let started = Instant::now();
        loop {
            match http(&self.http_address, path) {
                Some((code, text)) if code == expected => return text,
                other => assert!(started.elapsed() < 60 * SECOND, "{path}: {other:?}"),
            }
            std::thread::sleep(50 * MS);
        }
    }

    #[track_caller]
    fn assert_status(&self, options: &[String], cause: &str) {
        let arguments: Vec<_> = options.iter().map(String::as_str).chain(["status"]).collect();
        let output = self.run(&arguments);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            text.lines().any(|line| line.starts_with("node 1") && line.contains(cause)),
            "{cause}: {text}"
        );
    }
}

/// Checks that `status` and the metrics report certificate expiry, and that TLS errors suggest the missing
/// flags. `prefix` is the program's metric prefix.
pub fn check_certificates(program: fn() -> Command, prefix: &str) {
    let directory = TempDir::new().unwrap();
    let issuer = Certificates::new(directory.path());
    let client = issuer.options("client", None);
    let now = SystemTime::now();
    let start = |expiry: SystemTime| {
        let options = issuer.options_with("node", Some(1), |params| params.not_after = expiry.into());
        SingleNode::spawn(program, &options)
    };

    let expired = start(now - DAY);
    expired.wait_until_unready("certificate expired");
    expired.assert_status(&client, "certificate expired");
    drop(expired);

    let node = start(now + DAY);
    node.wait_for_page("/ready", 200);
    node.assert_status(&client, "the certificate expires at");
    node.assert_status(&[], "pass --tls-ca, --tls-cert and --tls-key");

    let metrics = node.wait_for_page("/metrics", 200);
    let sample = |name| -> u64 {
        let name = format!("{prefix}_{name} ");
        metrics.lines().find_map(|line| line.strip_prefix(&name)).expect(&name).parse().unwrap()
    };
    let expiry = (now + DAY).duration_since(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(sample("certificate_expiry_timestamp_seconds"), expiry.as_secs());
    assert_eq!(sample("chain_expiry_timestamp_seconds"), expiry.as_secs());
    assert!(sample("disk_sync_seconds_count") > 0);
}

/// Checks that `status` and the metrics report TLS files that peers would reject, whether they are renewed or
/// used at startup, and that the node is not ready while it uses such files. `prefix` is the program's
/// metric prefix.
pub fn check_rejected_files(program: fn() -> Command, prefix: &str) {
    let directory = TempDir::new().unwrap();
    let issuer = Certificates::new(directory.path());
    let client = issuer.options("client", None);
    let rejected = |value| format!("{prefix}_tls_files_rejected {value}");

    // Clients accept a certificate without an id, but peers do not.
    let node = SingleNode::spawn(program, &issuer.options("node", None));
    node.wait_until_unready("does not name node 1");
    node.wait_for_metric(&rejected(1));
    node.assert_status(&client, "does not name node 1");

    let other_host = SanType::DnsName("other-host".try_into().unwrap());
    issuer.options_with("node", Some(1), |params| params.subject_alt_names.push(other_host.clone()));
    node.wait_for_metric(&rejected(0));
    node.wait_for_page("/ready", 200);

    issuer.options_with("node", Some(1), |params| params.subject_alt_names[0] = other_host);
    node.wait_for_metric(&rejected(1));
    node.assert_status(&client, "cannot reload the TLS files");
    node.wait_for_page("/ready", 200);

    issuer.options("node", Some(1));
    node.wait_for_metric(&rejected(0));
}
