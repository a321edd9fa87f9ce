//! Tests the commands that scripts and operators use.

use std::fs;
use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::thread;

use ::common::testing::{founding, http};
use gorums::membership::View;
use gorums::{Next, ServerCall, Status, System};
use storage::{Disk, Node, Options};
use test_support::blocking::eventually;

use crate::common::{
    Cluster, Run, Server, assert_failed, free_addresses, program, run, run_on, spawn_program, store,
};

/// Returns the path of a scratch directory, after removing anything left there by an earlier run.
fn directory(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&directory);
    directory
}

#[test]
fn commands_have_expected_output_and_exit_codes() {
    let addresses = free_addresses(3);
    let nodes = addresses.join(",");
    let data = directory("operations");
    let start = |id: usize| {
        let id = id.to_string();
        let data = data.join(&id);
        founding::init_if_new(program(), &data);
        Server::start(&["--id", &id, "--nodes", &nodes, "--data", data.to_str().unwrap(), "--quiet"])
    };

    let client = |arguments: &[&str]| -> Run { run(&[&["--nodes", &nodes], arguments].concat()) };
    let outcome = |arguments: &[&str]| {
        let Run { code, out, err } = client(arguments);
        (code, out + &err)
    };
    let ok = |out: &str| (Some(0), out.to_owned());

    let mut servers = vec![start(1), start(2)];
    thread::scope(|scope| {
        // The initial members wait for each other, and the client waits for them.
        let put = scope.spawn(|| outcome(&["put", "color", "dark blue", "--timeout", "20s"]));
        servers.push(start(3));
        assert_eq!(put.join().unwrap(), ok("OK\n"));
    });

    assert_eq!(outcome(&["get", "color"]), ok("dark blue\n"));
    assert_eq!(outcome(&["put", "--", "-1", ""]), ok("OK\n"));
    assert_eq!(outcome(&["scan"]), ok("-1 = \ncolor = dark blue\n"));
    assert_eq!(outcome(&["scan", "c"]), ok("color = dark blue\n"));
    assert_eq!(outcome(&["delete", "color"]), ok("OK\n"));
    assert_eq!(outcome(&["get", "color"]), (Some(4), "error: color was not found\n".to_owned()));
    assert_eq!(outcome(&["-e", "put k v; get k; get color"]).0, Some(4));

    // A node that was not ready for the first write receives it shortly afterwards.
    eventually("all nodes are ready and up to date", || {
        let status = client(&["status"]).out;
        let rows: Vec<Vec<_>> = status.lines().map(|line| line.split('\t').collect()).collect();

        // Check the number of columns, then the id, state, epoch and lag.
        rows.iter()
            .zip(["1", "2", "3"])
            .all(|(row, id)| (row.len(), row[0], row[2], row[3], row[6]) == (11, id, "ready", "1", "0"))
    });

    servers[0].process.kill();
    assert_eq!(outcome(&["get", "k"]), ok("v\n"));
    assert_eq!(client(&["status"]).code, Some(0));

    servers[1].process.kill();
    for operation in [&["get", "k"][..], &["put", "k", "w"], &["scan"]] {
        let (code, output) = outcome(operation);
        assert_eq!(code, Some(1), "the exit code must indicate that nothing changed: {output}");
        assert!(output.contains("no quorum: 1 of 3 nodes answered, 2 are needed\n  node 1 ("), "{output}");
    }
    assert!(client(&["status"]).out.contains("no connection"));
    assert_failed(&client(&["status", "--json"]), "no majority");
    assert_failed(&run(&["--nodes", &format!("3={}", addresses[2]), "status"]), "no majority");

    servers[0] = start(1);
    assert_eq!(outcome(&["get", "k"]), ok("v\n"));

    drop(servers);
    let status = client(&["status"]);
    assert_eq!(status.code, Some(1), "{status:?}");
    assert_eq!(status.out.matches("no connection").count(), 3, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn piped_output_preserves_raw_bytes() {
    let server = Server::alone();
    store(from_ref(&server.address)).put("\x1b[1m", &b"\xff\0\x1b[1m"[..]).await.unwrap();

    for (arguments, expected) in
        [(["get", "\x1b[1m"], &b"\xff\0\x1b[1m\n"[..]), (["scan", ""], b"\x1b[1m = \xff\0\x1b[1m\n")]
    {
        let run = program().args(["--nodes", &server.address]).args(arguments).output().unwrap();
        assert_eq!(run.stdout, expected, "{run:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_code_reports_ambiguous_write() {
    let lose_writes = async |call: ServerCall, next: Next| match call.method() {
        "storage.Registers.Write" => Err(Status::unknown("it may be stored")),
        _ => next.run(call).await,
    };
    let server = gorums::Server::builder().interceptor(lose_writes);
    let mut server = Some(server);
    let bound = System::local_cluster_with(1, |system| system.server(server.take().unwrap())).await;
    let bound = bound.unwrap().remove(0);

    let id = bound.id();
    let initial_members = View::first([(id, bound.address())]);
    let disk = Disk::in_memory(id).unwrap();
    let nodes = bound.configuration().clone();
    let (_node, services) = Node::start(id, disk, nodes, &initial_members, Options::default()).unwrap();
    let system = bound.add_service(services).serve();

    for (commands, code) in [("put k v", 3), ("get k", 4), ("put k v; get k", 3), ("put k v; mistake", 3)] {
        let run = run_on(&[system.address()], commands);
        assert_eq!(run.code, Some(code), "{commands}: {run:?}");
    }
}

#[test]
fn member_with_lost_disk_is_replaced_and_data_stays_readable() {
    let addresses = free_addresses(4);
    let data = directory("members");
    let initial_members = addresses[..3].join(",");
    let start = |id: usize, options: &[&str]| {
        let id = id.to_string();
        let data = data.join(&id);
        let common = ["--id", &id, "--nodes", &initial_members, "--data", data.to_str().unwrap(), "--quiet"];
        Server::start(&[&common, options].concat())
    };

    (1..=3).for_each(|id| founding::init(program(), data.join(id.to_string())));
    let mut servers: Vec<_> = (1..=3).map(|id| start(id, &[])).collect();
    let client = |arguments: &[&str]| run(&[&["--nodes", &initial_members], arguments].concat());
    assert_eq!(client(&["put", "k", "v", "--timeout", "20s"]).code, Some(0));

    // A node that has lost its file cannot restart, because the other nodes detect the loss.
    servers[1].process.kill();
    fs::remove_file(data.join("2/storage.redb")).unwrap();
    let lost =
        run(&["serve", "--id", "2", "--nodes", &initial_members, "--data", data.join("2").to_str().unwrap()]);
    assert_failed(&lost, "node 2 has lost its disk");
    assert_failed(&lost, "volume is mounted");

    let _replacement = start(4, &["--listen", &addresses[3]]);
    let new = format!("4={}", addresses[3]);
    let members = format!("the members are 1={},3={},{new}\n", addresses[0], addresses[2]);
    for _ in 0..2 {
        let replaced = client(&["replace", "2", &new]);
        assert_eq!(replaced.out, members, "{replaced:?}");
        assert_eq!(replaced.code, Some(0), "{replaced:?}");
    }

    eventually("all nodes know about the change", || {
        let status = client(&["status"]).out;
        let rows: Vec<Vec<_>> = status.lines().map(|line| line.split('\t').collect()).collect();
        rows.iter().map(|row| [row[0], row[2], row[3]]).eq(["1", "3", "4"].map(|id| [id, "ready", "3"]))
    });

    servers[0].process.kill();
    assert_eq!(client(&["get", "k"]).out, "v\n");

    assert_failed(&client(&["replace", "2", "5=127.0.0.1:1"]), "node 2 is not a member");
}

#[test]
fn options_are_read_from_config_file_and_environment() {
    let directory = directory("options");
    let http_address = free_addresses(1).remove(0);
    fs::create_dir_all(&directory).unwrap();
    let file = directory.join("storage.toml");
    let data = directory.join("data");
    let text = format!(
        "nodes = ['127.0.0.1:0']\ntimeout = '1s'\nquiet = 1\n[serve]\nid = 1\ndata = {data:?}\nhttp = '{http_address}'\n"
    );
    fs::write(&file, text).unwrap();

    // The node starts only if it finds this directory.
    founding::init(program(), &data);
    let node = Server::start(&["--config", file.to_str().unwrap()]);
    assert_eq!(http(&http_address, "/health"), Some((200, "serving\n".to_owned())));
    assert_eq!(http(&http_address, "/ready"), Some((200, "ready\n".to_owned())));

    let put = program()
        .envs([("STORAGE_NODES", &*node.address), ("STORAGE_VERBOSE", "1")])
        .envs([("STORAGE_DATA", "of the node"), ("STORAGE_INTERCEPTORS", "logging")])
        .args(["-q", "-e", "put k v"])
        .output()
        .unwrap();
    assert!(put.status.success(), "{put:?}");

    let (code, metrics) = http(&http_address, "/metrics").unwrap();
    assert_eq!(code, 200, "{metrics}");
    assert!(metrics.contains("\nstorage_keys 1\n"), "{metrics}");
    assert!(metrics.ends_with("# EOF\n"), "{metrics}");
    assert!(metrics.contains("\nstorage_writes_total 1\n"), "{metrics}");
    assert_eq!(http(&http_address, "/nothing").unwrap().0, 404);

    fs::write(&file, "nodse = ['a:1']").unwrap();
    let misspelt = run(&["--config", file.to_str().unwrap(), "get", "k"]);
    assert_eq!(misspelt.code, Some(2), "{misspelt:?}");
    assert!(misspelt.err.contains("unknown option `nodse`"), "{misspelt:?}");

    let missing = run(&["--config", "/nowhere", "get", "k"]);
    assert_eq!(missing.code, Some(2), "{missing:?}");
    assert!(missing.err.contains("/nowhere"), "{missing:?}");
}

#[test]
fn unusable_data_directory_is_reported() {
    let data = directory("damaged");
    let path = data.to_str().unwrap();
    let serve = |id: &str, nodes: &str| run(&["serve", "--id", id, "--nodes", nodes, "--data", path]);
    founding::init(program(), &data);
    let node = Server::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--data", path]);
    assert_eq!(run(&["--nodes", &node.address, "put", "k", "v"]).code, Some(0));

    assert_failed(&serve("1", "127.0.0.1:0"), "in use by another process");

    drop(node);
    assert_failed(&serve("2", "1=127.0.0.1:1,2=127.0.0.1:0"), "belongs to node 1, not node 2");

    let file = data.join("storage.redb");
    let intact = fs::read(&file).unwrap();
    let alterations: [fn(&mut Vec<u8>); 3] = [
        |bytes| bytes.iter_mut().skip(4096).for_each(|byte| *byte ^= 0x55),
        |bytes| bytes[0] ^= 1,
        |bytes| bytes.truncate(bytes.len() / 2),
    ];
    for (number, alter) in alterations.into_iter().enumerate() {
        let mut bytes = intact.clone();
        alter(&mut bytes);
        fs::write(&file, bytes).unwrap();

        let damaged = serve("1", "127.0.0.1:0");
        assert_eq!(damaged.code, Some(1), "{number}: {damaged:?}");
        assert!(damaged.err.contains("storage.redb: the file is damaged"), "{number}: {damaged:?}");
        assert!(damaged.err.contains("storage replace"), "{number}: {damaged:?}");
    }
}

#[test]
fn node_with_damaged_file_is_replaced_while_others_keep_serving() {
    let cluster = Cluster::new("replaced");
    let nodes = cluster.addresses.join(",");
    let client = |arguments: &[&str]| run(&[&["--nodes", &nodes, "--timeout", "20s"], arguments].concat());
    let [first, second, third] = [1, 2, 3].map(|id| cluster.start(id));
    assert_eq!(client(&["put", "a", "before", "--write-quorum", "all"]).code, Some(0));

    drop(third);
    let data = cluster.data.join("3");
    fs::write(data.join("storage.redb"), [0x55; 8192]).unwrap();
    let damaged = client(&["serve", "--id", "3", "--data", data.to_str().unwrap()]);
    assert_failed(&damaged, "the file is damaged");
    assert_eq!(client(&["put", "b", "meanwhile"]).code, Some(0));

    let new =
        Server::start(&["--id", "4", "--listen", "127.0.0.1:0", "--nodes", &nodes, "--in-memory", "--quiet"]);
    let new_node = format!("4={}", new.address);
    assert_eq!(client(&["replace", "3", &new_node]).code, Some(0));
    assert_eq!(
        client(&["get", "c", "--read-quorum", "all"]).code,
        Some(4),
        "all nodes must know the new members"
    );

    drop((first, second));
    assert_eq!(run(&["--nodes", &new_node, "--read-quorum", "1", "scan"]).out, "a = before\nb = meanwhile\n");
}

#[test]
fn bench_and_top_commands_print_results() {
    let node = Server::alone();
    assert_eq!(run(&["--nodes", &node.address, "-t", "20s", "put", "bench/0", "mine"]).code, Some(0));

    let bench =
        run(&["--nodes", &node.address, "bench", "--duration", "300ms", "--clients", "4", "--keys", "10"]);
    assert_eq!(bench.code, Some(0), "{bench:?}");
    assert!(bench.out.contains("writes"), "{bench:?}");
    assert!(bench.out.contains("failed  0"), "{bench:?}");
    assert_eq!(run_on(&[&node.address], "scan bench/").out, "bench/0 = mine\n");

    let mut top = spawn_program(&["--nodes", &node.address, "top", "--every", "50ms"]);
    assert!(top.line().contains("/s\t"), "expected the first table");
    assert!(top.line().contains("/s\t"), "expected the second table");
}
