//! Benchmarks against servers that run in a separate process.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use crate::program::{command, measure, rows};

/// A server process, which is killed on drop.
struct Servers {
    process: Child,
    addresses: Vec<String>,
}

impl Servers {
    fn start(contender: &str, count: usize) -> Self {
        let mut process = command()
            .args(["serve", "--workers", "1", "--contender", contender])
            .args(vec!["127.0.0.1:0"; count])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let lines = BufReader::new(process.stdout.take().unwrap()).lines().take(count);
        let address =
            |line: std::io::Result<String>| line.unwrap().strip_prefix("serving on ").unwrap().to_owned();
        let addresses = lines.map(address).collect();
        Self { process, addresses }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "slow: runs benchmarks"]
fn remote_servers_report_resource_usage_and_request_counts() {
    let servers = Servers::start("gorums", 3);
    let remotes = servers.addresses.join(",");

    for row in rows(&["run", "--remotes", &remotes, "--calls", "quorum-all|multicast$", "--in-flight", "4"]) {
        let sample = &row["sample"];
        let usage = &sample["servers"];
        assert_eq!(usage["processes"], 1, "{row}");

        let user_us = usage["user_us_per_call"].as_f64().unwrap();
        let system_us = usage["system_us_per_call"].as_f64().unwrap();
        assert!(user_us + system_us > 0.0);
        assert!(usage["resident_kib"].as_f64().unwrap() > 0.0);

        let calls = sample["calls"].as_u64().unwrap();
        assert!(calls > 0);

        // The counts can differ, because calls are in flight when the measurement starts and ends.
        let requests: Vec<u64> =
            usage["requests"].as_array().unwrap().iter().map(|n| n.as_u64().unwrap()).collect();
        assert_eq!(requests.len(), 3);
        let tolerance = calls / 2 + 100;
        assert!(requests.iter().all(|count| count.abs_diff(calls) <= tolerance), "{requests:?} {calls}");
    }
}

#[test]
#[ignore = "slow: runs benchmarks"]
fn other_contenders_support_remote_servers() {
    for contender in ["tonic", "tarpc", "raw-tcp"] {
        let servers = Servers::start(contender, 3);
        let table = measure(&["run", "--contenders", contender, "--remotes", &servers.addresses.join(",")]);
        assert!(table.contains(contender), "{table}");
    }
}
