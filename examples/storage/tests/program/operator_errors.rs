//! Tests that operator mistakes do no harm, and that the advice in the error messages works.

use std::fs;

use ::common::testing::fixtures::contents;
use gorums::membership::Change;
use storage::Options;
use test_support::blocking::eventually;
use tokio::time::{sleep, timeout};

use crate::common::{Cluster, Run, Server, assert_failed, free_addresses, program, run, script, store};
use crate::world::{SECOND, World, address};

/// Starts three nodes and waits until all of them are ready.
fn start(cluster: &Cluster) -> [Server; 3] {
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--read-quorum", "all", "scan"]);
    servers
}

#[test]
fn node_from_another_store_at_a_member_address_does_not_count_towards_quorum() {
    let ours = Cluster::new("ours");
    let [first, second, third] = start(&ours);
    ours.ok(&["put", "owner", "we"]);

    let mut theirs = Cluster::new("theirs");
    drop(third);
    theirs.addresses[2].clone_from(&ours.addresses[2]);
    let _theirs = start(&theirs);

    // Give the other store higher versions and a higher epoch.
    theirs.ok(&["-e", "put owner they; put owner they; leave 1"]);

    for command in [&["get", "owner"][..], &["put", "a", "b"], &["leave", "2"], &["status"]] {
        assert_failed(
            &run(&[&["--nodes", &ours.addresses[1..].join(",")], command].concat()),
            "mixes clusters",
        );
    }

    drop(first);
    let on_ours = |command| run(&["--nodes", &second.address, "-t", "20s", "-e", command]);
    // A new store agrees on its id in the background, so its nodes learn the id at different times.
    eventually("the error contains the other store's id", || {
        let status: serde_json::Value = serde_json::from_str(&theirs.ok(&["status", "--json"])).unwrap();
        let run = on_ours("get owner");
        assert_failed(&run, "node 3 of ");
        status["cluster"].as_str().is_some_and(|id| run.err.contains(id))
    });

    let _first = ours.start(1);
    assert_eq!(on_ours("put secret ours; scan").out, "OK\nowner = we\nsecret = ours\n");
    assert_eq!(theirs.ok(&["--read-quorum", "all", "scan"]), "owner = they\n");
}

#[test]
fn copies_at_new_addresses_become_a_separate_store() {
    let original = Cluster::new("original");
    let servers = start(&original);
    original.ok(&["put", "k", "real"]);

    let copy = Cluster::new("copy");
    drop(servers);
    for id in ["1", "2", "3"] {
        fs::create_dir_all(copy.data.join(id)).unwrap();
        for (file, bytes) in contents(original.data.join(id)) {
            fs::write(copy.data.join(id).join(file.file_name().unwrap()), bytes).unwrap();
        }
    }

    let _servers = start(&original);
    assert_failed(
        &copy.run(&["serve", "--id", "1", "--data", copy.data.join("1").to_str().unwrap()]),
        "storage relocate",
    );

    for id in ["1", "2", "3"] {
        copy.ok(&["relocate", "--id", id, "--data", copy.data.join(id).to_str().unwrap()]);
    }
    for before in ["real", "drill"] {
        let _copies = [1, 2, 3].map(|id| copy.start(id));
        assert_eq!(copy.ok(&["-e", "get k; put k drill"]), format!("{before}\nOK\n"));
    }
    assert_eq!(original.ok(&["get", "k"]), "real\n");
}

#[test]
fn node_can_move_to_new_address_with_its_directory() {
    let mut cluster = Cluster::new("moves");
    let [_first, _second, third] = start(&cluster);

    cluster.addresses[2] = free_addresses(1).remove(0);
    drop(third);
    let third = cluster.start(3);
    cluster.ok(&["join", &format!("3={}", third.address)]);
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);
}

#[tokio::test(start_paused = true)]
async fn old_directory_copy_does_not_resurrect_deleted_key() {
    let mut world = World::start(3, Options::default()).await;
    let store = world.client(1);
    store.put("gone", "x").await.unwrap();
    sleep(SECOND).await;
    let old = world.copy_disk(3);

    store.delete("gone").await.unwrap();
    sleep(100 * SECOND).await;

    // Without the checkpoints of nodes 1 and 2, only node 3's outdated generation reveals that it runs on an old
    // copy. A store is in that state after an upgrade during which all its nodes were down.
    world.kill_all().await;
    (1..=2).for_each(|node| world.remove_message(node, "checkpoints"));
    world.set_disk(3, old);
    (1..=3).for_each(|node| world.start_node(node));

    let reason = timeout(9 * SECOND, world.node(3).failed()).await.unwrap();
    assert!(reason.contains("old copy, which would bring"), "{reason}");
    assert!(reason.contains("storage replace"), "{reason}");

    world.kill(3).await;
    world.start_node(4);
    store.members().change(Change::replace(3, 4, address(4)), 60 * SECOND).await.unwrap();
    assert_eq!([1, 2, 4].map(|node| world.status(node).keys), [0; 3]);
}

#[test]
fn member_cannot_leave_until_dead_member_is_replaced() {
    let cluster = Cluster::new("needed");
    let [_first, _second, third] = start(&cluster);
    drop(third);

    let leave = cluster.run(&["leave", "2"]);
    assert_failed(&leave, &format!("replace the nodes that are down; node 3 ({}): ", cluster.addresses[2]));
    assert!(!leave.err.contains("succeeded"), "{leave:?}");
    assert!(!leave.err.contains("not sent, because"), "{leave:?}");

    assert_failed(&cluster.run(&["--read-quorum", "all", "scan"]), "too few for --read-quorum");
    cluster.ok(&["put", "k", "v"]);

    let new = Server::start(&[
        "--id",
        "4",
        "--listen",
        &cluster.addresses[2],
        "--nodes",
        &cluster.addresses.join(","),
        "--in-memory",
        "-q",
    ]);
    cluster.ok(&["replace", "3", &format!("4={}", new.address)]);
    cluster.ok(&["leave", "2"]);
    assert_eq!(cluster.ok(&["get", "k"]), "v\n");
}

#[test]
fn node_needs_either_a_directory_or_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let serve = ["serve", "--id=1", "--nodes=127.0.0.1:0", "--until-stdin-closes"];

    for options in [&[][..], &["--in-memory", "--data", data.to_str().unwrap()]] {
        let run = run(&[&serve, options].concat());

        assert_eq!(run.code, Some(2), "{run:?}");
        assert!(run.err.contains("--data"), "{run:?}");
        assert!(run.err.contains("--in-memory"), "{run:?}");
    }
    assert!(!data.exists());
}

#[test]
fn member_cannot_move_to_address_where_it_does_not_answer() {
    let cluster = Cluster::new("misplaced");
    let [_first, second, _third] = start(&cluster);
    drop(second);

    let stranger = Server::start(&["--id", "3", "--nodes", "3=127.0.0.1:0", "--in-memory", "-q"]);
    let nodes = cluster.addresses.join(",");
    let newcomer =
        Server::start(&["--id", "4", "--listen", "127.0.0.1:0", "--nodes", &nodes, "--in-memory", "-q"]);
    for wrong in [&free_addresses(1)[0], &stranger.address, &newcomer.address] {
        assert_failed(
            &cluster.run(&["join", &format!("3={wrong}")]),
            "node 3 is not responding at its new address",
        );
        cluster.ok(&["put", "k", "v"]);
    }
}

#[test]
fn change_without_majority_reports_only_nodes_that_are_down() {
    let cluster = Cluster::new("minority");
    let [_first, second, third] = start(&cluster);
    drop((second, third));

    let leave = cluster.run(&["leave", "2"]);
    assert_failed(
        &leave,
        &format!("a change needs a majority of nodes [1, 2, 3]; node 2 ({}): ", cluster.addresses[1]),
    );
    assert!(!leave.err.contains("succeeded"), "{leave:?}");
    assert!(!leave.err.contains("not sent, because"), "{leave:?}");
}

#[test]
fn wrong_initial_node_list_can_be_corrected() {
    let cluster = Cluster::new("typo");
    let [second, _third] = [2, 3].map(|id| cluster.start(id));

    let mut wrong = Cluster { data: cluster.data.clone(), addresses: cluster.addresses.clone() };
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    wrong.addresses[2] = silent.local_addr().unwrap().to_string();
    wrong.start(1).process.wait_for_log("restart the one whose --nodes is wrong");

    let first = cluster.start(1);
    cluster.ok(&["--read-quorum", "all", "scan"]);

    // Start a new node that lists only itself, as if it were an initial member.
    let address = free_addresses(1).remove(0);
    let data = cluster.data.join("4");
    let options = ["--id", "4", "--listen", &address, "--data", data.to_str().unwrap(), "-q"];
    assert_failed(
        &cluster.run(&[&["--nodes", &address, "serve"], &options[..]].concat()),
        "omit it from --nodes",
    );

    let _fourth = Server::start(&[&options[..], &["--nodes", &cluster.addresses.join(",")]].concat());
    cluster.ok(&["join", &format!("4={address}")]);
    drop(second);
    assert_eq!(run(&["--nodes", &first.address, "-t", "20s", "put", "k", "v"]).out, "OK\n");
}

#[test]
fn script_exit_code_reflects_failures_and_writes() {
    for (lines, code) in [
        ("\u{feff}put a 1\n", 0),
        ("put a 1\nbogus\n", 5),
        ("put a 1\nget b\n", 4),
        ("bogus\nput a 1\nget b\n", 1),
        ("put a two words\nget a\n", 1),
    ] {
        let run = script(lines.as_bytes());
        assert_eq!(run.code, Some(code), "{lines}: {run:?}");
    }
}

#[test]
fn accepts_loosely_formatted_node_lists_and_tilde_paths() {
    let home = tempfile::tempdir().unwrap();
    let addresses = free_addresses(2);
    let file = home.path().join("options");
    let list = format!(" 1 = {}\n 2={}, ", addresses[0], addresses[1]);
    fs::write(&file, format!("\u{feff}nodes = {list:?}\n[serve]\ndata = '~/data'")).unwrap();

    let _first = Server::start_with(
        &["--id", "1", "--config", file.to_str().unwrap()],
        &format!("export HOME='{}'", home.path().display()),
    );
    assert!(home.path().join("data/storage.redb").exists());
    ::common::testing::founding::init(program(), home.path().join("data"));

    let _second = Server::start(&["--id", "2", "--nodes", &list, "--in-memory"]);
    assert_eq!(run(&[&format!("--nodes={list}"), "-t", "20s", "put", "--", "--nodes", "a b"]).out, "OK\n");

    let scan = program().env("STORAGE_NODES", addresses.join(" ")).args(["scan", "-t", "20s"]).output();
    assert_eq!(Run::from(scan.unwrap()).out, "--nodes = a b\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_output_preserves_arbitrary_bytes() {
    let server = Server::alone();
    let store = store(std::slice::from_ref(&server.address));
    store.put("a\"\n", "é").await.unwrap();
    store.put("b", &b"\xff"[..]).await.unwrap();

    let out = run(&["--nodes", &server.address, "--json", "-e", "scan; get b; status"]).out;
    let lines: Vec<_> = out.lines().collect();

    let binary = r#"{"key":"b","value_base64":"/w=="}"#;
    assert_eq!(lines[..3], [r#"{"key":"a\"\n","value":"é"}"#, binary, binary]);
    assert_eq!(serde_json::from_str::<serde_json::Value>(lines[3]).unwrap()["nodes"][0]["keys"], 2);
}

#[test]
fn premature_join_succeeds_once_node_is_listening() {
    let cluster = Cluster::new("rejoined");
    let [_first, _second, third] = start(&cluster);

    // The other nodes still have node 3 in `--nodes`, and keep dialling it.
    cluster.ok(&["leave", "3"]);
    drop(third);

    let members = cluster.addresses[..2].join(",");
    let address = &cluster.addresses[2];
    let join = || run(&["--nodes", &members, "-t", "20s", "join", &format!("3={address}")]);
    for _ in 0..3 {
        assert_failed(&join(), "Connection refused");
    }

    let _third = Server::start(&["--id", "3", "--listen", address, "--nodes", &members, "--in-memory", "-q"]);
    let joined = join();
    assert_eq!(joined.code, Some(0), "{joined:?}");
    assert!(joined.out.contains(address), "{joined:?}");
}
