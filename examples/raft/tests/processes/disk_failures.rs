//! Tests how a node handles lost or damaged data, full disks, and running out of file descriptors.

use std::process::{Command, Stdio};

use std::os::unix::fs::FileExt;
use std::time::Instant;

use ::common::testing::{MS, SECOND, length, limited, report};
use futures_util::future::join_all;
use gorums::Configuration;
use raft::proto::{AdminNodeClient, StatusRequest};
use raft::{Client, Consistency};

use crate::cluster::{PATIENCE, Processes, Run, free_addresses, http, run_command};

/// Starts a node, and checks that it refuses to run.
fn failed_start(cluster: &Processes, id: usize) -> Run {
    let run = run_command(&mut cluster.serve(id));
    assert_eq!(run.code, Some(1), "{run:?}");
    assert_eq!(run.out, "", "{run:?}");
    run
}

/// Only nodes 1 and 2 store the write. If node 2 could start without its data, nodes 2 and 3 would form a
/// quorum in which neither node has the write.
#[test]
fn node_refuses_to_start_without_log_or_state() {
    let mut cluster = Processes::start("lost", 3, 0, |_| Vec::new());
    cluster.leader();
    cluster.stop(3);
    cluster.ok(&["put", "x", "acknowledged", "--timeout", "20s"]);
    cluster.kill(1);
    cluster.kill(2);

    let log = cluster.directory(2).join("log.redb");
    let state = cluster.directory(2).join("state.redb");
    let backup = cluster.directory(2).join("kept");

    // The log is empty on the first attempt, and missing on the second.
    std::fs::copy(&log, &backup).unwrap();
    std::fs::write(&log, "").unwrap();
    for _ in 0..2 {
        let run = failed_start(&cluster, 2);
        assert!(run.err.contains("log.redb"), "{run:?}");
        assert!(run.err.contains("raft member replace"), "{run:?}");
        std::fs::remove_file(&log).unwrap();
    }
    std::fs::rename(&backup, &log).unwrap();

    std::fs::rename(&state, &backup).unwrap();
    let run = failed_start(&cluster, 2);
    assert!(run.err.contains("state.redb"), "{run:?}");
    assert!(run.err.contains("raft member replace"), "{run:?}");
    std::fs::rename(&backup, &state).unwrap();
    cluster.spawn(2);
    cluster.spawn(3);
    assert_eq!(cluster.ok(&["get", "x", "--timeout", "20s"]), "acknowledged (revision 1)\n");
}

#[test]
fn node_refuses_to_start_with_corrupted_state() {
    let mut cluster = Processes::start("altered", 1, 0, |_| Vec::new());
    cluster.leader();
    let value = "a value that is found again in the file";
    cluster.ok(&["put", "k", value]);
    cluster.stop(1);

    let path = cluster.directory(1).join("state.redb");
    let mut bytes = std::fs::read(&path).unwrap();
    let matches: Vec<_> =
        bytes.windows(value.len()).enumerate().filter(|(_, window)| *window == value.as_bytes()).collect();
    let offsets: Vec<_> = matches.into_iter().map(|(offset, _)| offset).collect();
    assert!(!offsets.is_empty());
    for offset in offsets {
        bytes[offset] = b'A';
    }
    std::fs::write(&path, bytes).unwrap();

    let run = failed_start(&cluster, 1);
    assert!(run.err.contains("state.redb is damaged"), "{run:?}");
}

/// A node that started on a full disk could be elected, and would then fail on its first write.
#[test]
#[cfg(target_os = "linux")]
fn node_refuses_to_start_on_full_disk() {
    let mut cluster = Processes::start("full", 1, 0, |_| Vec::new());
    cluster.leader();
    cluster.stop(1);

    std::os::unix::fs::symlink("/dev/full", cluster.directory(1).join("room")).unwrap();
    let run = failed_start(&cluster, 1);
    assert!(run.err.contains("No space left on device"), "{run:?}");
    cluster.spawn(1);
}

/// The clients try to hold more connections open than the process has file descriptors.
#[test]
fn health_endpoint_responds_when_clients_exceed_file_limit() {
    let mut cluster = Processes::start("files", 1, 0, |_| Vec::new());
    cluster.leader();
    cluster.stop(1);

    let command = limited(&cluster.serve(1), "ulimit -n 64");
    cluster.spawn_with(1, command);

    let address = &cluster.addresses[0];
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let clients: Vec<_> = runtime.block_on(async {
        let connect = || Configuration::builder().node(1_u32, address.clone()).connect_lazy().unwrap();
        (0..100).map(|_| connect()).collect()
    });
    let answered = runtime.block_on(async {
        let ask = |client: &Configuration| {
            client.node(1_u32).unwrap().get_status(StatusRequest {}).timeout(2 * SECOND).send()
        };
        join_all(clients.iter().map(ask)).await.iter().filter(|answer| answer.is_ok()).count()
    });
    assert!((10..64).contains(&answered), "{answered} clients are connected");

    let (code, _) = http(&cluster.http_addresses[0], "/health").expect("no response from /health");
    assert_eq!(code, 200);
}

mod sustained {
    use super::*;

    /// Writes more data than the node caches, so that reads have to go to disk.
    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn node_exits_on_reading_corrupted_data() {
        let mut cluster = Processes::start("rot", 1, 0, |_| Vec::new());
        cluster.leader();

        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let client = Client::builder().nodes([(1, cluster.addresses[0].clone())]).build().unwrap();
            let value = vec![b'x'; 1 << 20];
            for number in 0..90 {
                client.put(format!("k{number}"), value.clone()).await.unwrap();
            }
            client.compact().await.unwrap();
            while client.status(1).await.unwrap().snapshot < 90 {
                tokio::time::sleep(20 * MS).await;
            }

            let path = cluster.directory(1).join("state.redb");
            let bytes = std::fs::read(&path).unwrap();
            let file = std::fs::File::options().write(true).open(&path).unwrap();
            for offset in (100..bytes.len()).step_by(64 << 10).filter(|offset| bytes[*offset] == b'x') {
                file.write_all_at(b"y", offset as u64).unwrap();
            }

            let mut served = 0;
            for number in 0..90 {
                match client.get(format!("k{number}"), Consistency::Linearizable).await {
                    Ok(found) => assert!(found.value.unwrap() == value, "k{number} was altered"),
                    Err(_) => break,
                }
                served += 1;
            }
            assert!(served < 90, "all values were served from the cache");
        });

        let status = cluster.running[0].as_mut().unwrap().wait();
        assert_eq!(status.code(), Some(1));
    }

    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn node_exits_with_code_1_on_disk_failure() {
        let mut cluster = Processes::start("fails", 1, 0, |_| Vec::new());
        cluster.leader();
        cluster.stop(1);

        // Limit files to 20 MiB; `ulimit -f` counts 512-byte blocks.
        let command = limited(&cluster.serve(1), "trap '' XFSZ; ulimit -f 40960");
        cluster.spawn_with(1, command);
        cluster.leader();

        let value = "x".repeat(100_000);
        let puts = (0..1_000).map(|key| cluster.run(&["put", &key.to_string(), &value, "--timeout", "1s"]));
        assert!(puts.into_iter().any(|run| run.code != Some(0)), "the file size limit was never reached");
        let status = cluster.running[0].as_mut().unwrap().wait();
        assert_eq!(status.code(), Some(1));
    }

    /// Uses values of the maximum size, with default settings and real disks.
    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn restarted_follower_catches_up_on_large_values() {
        let mut cluster = Processes::start("large", 3, 0, |_| Vec::new());
        let leader = cluster.leader();
        let away = leader % 3 + 1;
        cluster.stop(away);

        let runtime = tokio::runtime::Runtime::new().unwrap();
        let count = length(80, 1_000);
        let (wrote, caught_up) = runtime.block_on(async {
            let nodes = (1..).zip(cluster.addresses.iter().cloned());
            let client = Client::builder().nodes(nodes).timeout(PATIENCE).build().unwrap();
            let started = Instant::now();
            for number in 0..count {
                client.put(format!("k{number}"), vec![b'x'; 1 << 20]).await.unwrap();
            }
            let wrote = started.elapsed();

            let committed = client.status(leader as u32).await.unwrap().committed;
            cluster.spawn(away);
            let restarted = Instant::now();
            // The first call may fail, because it may still use the connection to the node's previous
            // process.
            while client.status(away as u32).await.map_or(true, |status| status.applied < committed) {
                tokio::time::sleep(20 * MS).await;
            }
            (wrote, restarted.elapsed())
        });

        report("large values", &format!("{count} MiB written in {wrote:?}, caught up on in {caught_up:?}"));
        // Catching up is normally faster than this, but other tests may be running concurrently.
        assert!(caught_up < 2 * wrote + SECOND, "{caught_up:?} to catch up on what was written in {wrote:?}");
    }
}

mod needs_root {
    use super::*;

    /// Mounts a small, dedicated file system and fills it.
    #[test]
    #[ignore = "needs root, to mount a file system"]
    fn deleting_and_restarting_frees_space_on_a_real_disk() {
        let script = r#"mount -t tmpfs -o size=64m none "$1" || exit 1
        exec 3<&0; serve() { "$0" serve --until-stdin-closes --id 1 --data "$1" <&3 & }
        put() { head -c 600000 /dev/zero | "$0" put-file "$1" -; }
        "$0" init --data "$1"; serve "$1"
        n=0; while put $n; do n=$((n + 1)); done
        [ $n -gt 9 ] && "$0" get 9 && kill -9 $! || exit 2
        wait; serve "$1"
        for key in 0 1 2 3 4 5 6 7 8; do "$0" delete $key || exit 3; done
        kill $!; wait; serve "$1"
        put again && put and-again && [ "$("$0" get 9 | wc -c)" -gt 600000 ]"#;

        let directory = ::common::Directory::new(None, "raft-small-disk");
        let mut shell = Command::new("unshare");
        std::fs::create_dir_all(directory.path()).unwrap();
        shell.args(["-m", "sh", "-c", script, env!("CARGO_BIN_EXE_raft")]).arg(directory.path());
        shell.env("RAFT_NODES", format!("1={}", free_addresses(1)[0])).env("RAFT_TIMEOUT", "30s");

        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        // The node exits when its stdin closes, so keep the pipe open.
        let _stdin = shell.stdin.take();
        assert_eq!(shell.wait().unwrap().code(), Some(0));
    }
}
