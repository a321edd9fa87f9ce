//! Tests for full and hung disks.

use std::process::Command;

use ::common::monitor::{RESERVE, Usage};
use ::common::testing::http;
use gorums::testing::Traffic;
use storage::Options;
use test_support::Process;

use crate::common::{Cluster, Server, assert_failed, free_addresses, run};
use crate::world::World;

#[tokio::test(start_paused = true)]
async fn full_disks_reject_puts_but_allow_gets_and_deletes() {
    let mut world = World::start(3, Options::default()).await;
    let store = world.client(1);

    // Node 3 misses these writes, so a later read has to write them back.
    world.link(1, 3).set_both(Traffic::Drop);
    for key in ["a", "b"] {
        store.put(key, "old").await.unwrap();
    }

    let set_free =
        |world: &World, free| [2, 3].map(|id| world.node(id).monitor().pretend(Usage { size: 0, free }));
    set_free(&world, RESERVE - 1);
    world.kill(1).await;

    let store = world.client(2);
    let error = store.put("c", "new").await.unwrap_err();
    assert!(format!("{:#}", error.cause()).contains("the disk is full"), "{error}");

    assert_eq!(store.get("a").await.unwrap().unwrap(), "old");
    store.delete("b").await.unwrap();
    assert_eq!(store.scan("", "").await.unwrap().entries, [("a".into(), "old".into())]);

    set_free(&world, 2 * RESERVE);
    store.put("c", "new").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn delete_succeeds_when_full_disks_prevent_write_back() {
    let mut world = World::start(3, Options::default()).await;
    let store = world.client(1);
    store.put("k", "old").await.unwrap();

    for id in [2, 3] {
        world.node(id).monitor().pretend(Usage { size: 0, free: RESERVE / 2 });
    }
    assert!(store.put("k", "only on node 1").await.unwrap_err().is_ambiguous());

    world.kill(3).await;
    store.get("k").await.unwrap_err();
    store.delete("k").await.unwrap();
    assert_eq!(store.get("k").await.unwrap(), None);
}

mod needs_root {
    use super::*;

    /// Runs the node on its own small tmpfs.
    #[test]
    #[ignore = "needs root, to mount a file system"]
    fn deleting_keys_and_restarting_frees_space_on_a_real_disk() {
        let script = r#"mount -t tmpfs -o size=40m none "$1" || exit 1
        exec 3<&0; serve() { "$0" serve -qq --until-stdin-closes --id 1 --data "$1" <&3 >/dev/null & }
        until_up() { until "$0" health 2>/dev/null; do kill -0 $! || exit 1; sleep 0.1; done; }
        put() { head -c 1000000 /dev/zero | "$0" put-file "$1" -; }
        "$0" init --data "$1" >/dev/null; serve "$1"; until_up
        n=0; while put $n; do n=$((n + 1)); done
        [ $n -gt 9 ] && kill -9 $! || exit 2
        wait; serve "$1"; until_up
        for key in 0 1 2 3 4 5 6 7 8; do "$0" delete $key || exit 3; done
        kill $!; wait; serve "$1"; until_up
        put again && put and-again && [ "$("$0" get 9 | wc -c)" = 1000001 ]"#;

        let directory = tempfile::tempdir().unwrap();
        let mut shell = Command::new("unshare");
        shell.args(["-m", "sh", "-c", script, env!("CARGO_BIN_EXE_storage")]).arg(directory.path());
        shell.env("STORAGE_NODES", &free_addresses(1)[0]).env("STORAGE_TIMEOUT", "20s");
        let mut shell = Process::spawn_piped(&mut shell);

        // Keep stdin open, because the node exits when it closes.
        let _stdin = shell.child.stdin.take();
        assert_eq!(shell.wait().code(), Some(0));
    }
}

#[test]
fn node_exports_metrics_for_disk_and_calls_and_health_check_needs_majority() {
    let cluster = Cluster::new("measured");
    let http_address = free_addresses(1).remove(0);
    let nodes = cluster.addresses.join(",");
    let data = cluster.data.join("1").display().to_string();
    ::common::testing::founding::init(crate::common::program(), &data);

    let _first =
        Server::start(&["-q", "--id", "1", "--nodes", &nodes, "--data", &data, "--http", &http_address]);
    assert_failed(&cluster.run(&["health"]), "no quorum");

    let others = [2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);
    assert_failed(&cluster.run(&["put", &"k".repeat(2_000), "v"]), "");
    cluster.ok(&["health"]);

    let metrics = http(&http_address, "/metrics").unwrap().1;
    for name in
        ["disk_size_bytes ", "disk_free_bytes ", "disk_hung 0", "call_seconds_count{method=\"Write\"}"]
    {
        assert!(metrics.contains(&format!("\nstorage_{name}")), "{name} in {metrics}");
    }

    drop(others);
    assert_failed(&run(&["--nodes", &nodes, "health"]), "no quorum");
}

mod sustained {
    use super::*;

    #[test]
    #[ignore = "slow: runs for a fixed time, and needs strace"]
    fn node_with_hung_disk_reports_it_and_can_be_replaced() {
        let cluster = Cluster::new("hung");
        let http_address = free_addresses(1).remove(0);
        let nodes = cluster.addresses.join(",");
        let data = cluster.data.join("1").display().to_string();
        let mut hung =
            Server::start(&["--id", "1", "--nodes", &nodes, "--data", &data, "--http", &http_address]);
        let _others = [2, 3].map(|id| cluster.start(id));
        cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);

        // Simulate a hung disk by delaying every `fdatasync` call.
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            "-o",
            "/dev/null",
            "-e",
            "trace=fdatasync",
            "-e",
            "inject=fdatasync:delay_enter=300s",
            "-p",
        ]);
        strace.arg(hung.process.child.id().to_string());
        let mut strace = Process::spawn_piped(&mut strace);
        strace.wait_for_log("attached");

        cluster.ok(&["put", "k", "w"]);
        hung.process.wait_for_log("the disk hangs");
        let (code, page) = http(&http_address, "/health").unwrap();
        assert_eq!(code, 503, "{page}");
        assert!(page.contains("the disk hangs"), "{page}");

        let new =
            Server::start(&["-q", "--id", "4", "--nodes", &nodes, "--listen", "127.0.0.1:0", "--in-memory"]);
        cluster.ok(&["replace", "1", &format!("4={}", new.address)]);
        assert_eq!(cluster.ok(&["--read-quorum", "all", "get", "k"]), "w\n");
    }
}

#[test]
fn node_starts_after_crash_during_first_start() {
    use ::common::testing::Disk as TestDisk;

    let open = |disk: &TestDisk| storage::Disk::on(disk.backend(), gorums::NodeId::new(1).unwrap()).map(drop);
    for syncs in 0..8 {
        let disk = TestDisk::new();
        disk.fail_after_syncs(syncs);
        let _ = open(&disk);
        disk.lose_power();
        open(&disk).unwrap();

        // In contrast, a complete database without its magic number is reported as damaged.
        let mut bytes = disk.bytes();
        bytes[..9].fill(0);
        let error = open(&TestDisk::with_bytes(bytes)).unwrap_err();
        assert!(error.to_string().contains("damaged"), "a missing magic number was not detected: {error}");
    }
}
