//! Tests the commands that scripts and operators use.

use std::fs;
use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::thread;

use ::common::testing::http;
use gorums::membership::View;
use gorums::{Next, ServerCall, Status, System};
use storage::{Disk, Node, Options};
use test_support::blocking::eventually;

use crate::common::{Cluster, Run, Server, free_addresses, on, program, run, spawn_program, store};

/// Returns the path of a scratch directory, after removing anything left there by an earlier run.
fn directory(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&directory);
    directory
}

#[test]
fn operations_and_their_exit_codes() {
    let addresses = free_addresses(3);
    let nodes = addresses.join(",");
    let data = directory("operations");
    let start = |id: usize| {
        let (id, data) = (id.to_string(), data.join(id.to_string()));
        Server::start(&["--id", &id, "--nodes", &nodes, "--data", data.to_str().unwrap(), "--quiet"])
    };

    let on = |arguments: &[&str]| -> Run { run(&[&["--nodes", &nodes], arguments].concat()) };
    let said = |arguments: &[&str]| {
        let Run { code, out, err } = on(arguments);
        (code, out + &err)
    };
    let ok = |out: &str| (Some(0), out.to_owned());

    let mut servers = vec![start(1), start(2)];
    thread::scope(|scope| {
        // The initial members wait for each other, and the client waits for them.
        let put = scope.spawn(|| said(&["put", "color", "dark blue", "--timeout", "20s"]));
        servers.push(start(3));
        assert_eq!(put.join().unwrap(), ok("OK\n"));
    });
    assert_eq!(said(&["get", "color"]), ok("dark blue\n"));
    assert_eq!(said(&["put", "--", "-1", ""]), ok("OK\n"));
    assert_eq!(said(&["scan"]), ok("-1 = \ncolor = dark blue\n"));
    assert_eq!(said(&["scan", "c"]), ok("color = dark blue\n"));
    assert_eq!(said(&["delete", "color"]), ok("OK\n"));
    assert_eq!(said(&["get", "color"]), (Some(4), "error: color was not found\n".to_owned()));
    assert_eq!(said(&["-e", "put k v; get k; get color"]).0, Some(4));

    eventually("the nodes are ready and have missed nothing", || {
        let status = on(&["status"]).out;
        let rows: Vec<Vec<_>> = status.lines().map(|line| line.split('\t').collect()).collect();

        // Check the number of columns, then the id, state, epoch and lag.
        rows.iter()
            .zip(["1", "2", "3"])
            .all(|(row, id)| (row.len(), row[0], row[2], row[3], row[6]) == (11, id, "ready", "1", "0"))
    });

    servers[0].process.kill();
    assert_eq!(said(&["get", "k"]), ok("v\n"));

    servers[1].process.kill();
    for operation in [&["get", "k"][..], &["put", "k", "w"], &["scan"]] {
        let (code, said) = said(operation);
        assert_eq!(code, Some(1), "nothing was changed: {said}");
        assert!(said.contains("no quorum: 1 of 3 nodes answered, 2 are needed\n  node 1 ("), "{said}");
    }
    assert!(on(&["status"]).out.contains("no connection"));

    servers[0] = start(1);
    assert_eq!(said(&["get", "k"]), ok("v\n"));

    drop(servers);
    let status = on(&["status"]);
    assert!(status.code == Some(1) && status.out.matches("no connection").count() == 3, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_values_keep_their_bytes_in_a_pipe() {
    let server = Server::alone();
    store(from_ref(&server.address)).put("\x1b[1m", &b"\xff\0\x1b[1m"[..]).await.unwrap();

    for (arguments, expected) in
        [(["get", "\x1b[1m"], &b"\xff\0\x1b[1m\n"[..]), (["scan", ""], b"\x1b[1m = \xff\0\x1b[1m\n")]
    {
        let run = program().args(["--nodes", &server.address]).args(arguments).output().unwrap();
        assert_eq!(run.stdout, expected, "{run:?}");
    }
}

/// An ambiguous write takes precedence, because the exit codes of the later failures would claim that no data
/// has changed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_may_take_effect_decides_the_exit_code() {
    let lose_writes = async |call: ServerCall, next: Next| match call.method() {
        "storage.Registers.Write" => Err(Status::unknown("it may be stored")),
        _ => next.run(call).await,
    };
    let server = gorums::Server::builder().interceptor(lose_writes);
    let mut server = Some(server);
    let bound = System::local_cluster_with(1, |system| system.server(server.take().unwrap())).await;
    let bound = bound.unwrap().remove(0);

    let (id, founders) = (bound.id(), View::first([(bound.id(), bound.address())]));
    let (disk, nodes) = (Disk::in_memory(id).unwrap(), bound.configuration().clone());
    let (_node, services) = Node::start(id, disk, nodes, &founders, Options::default()).unwrap();
    let system = bound.add_service(services).serve();

    for (commands, code) in [("put k v", 3), ("get k", 4), ("put k v; get k", 3), ("put k v; mistake", 3)] {
        let run = on(&[system.address()], commands);
        assert_eq!(run.code, Some(code), "{commands}: {run:?}");
    }
}

#[test]
fn members_are_replaced_while_a_client_reads() {
    let (addresses, data) = (free_addresses(4), directory("members"));
    let founders = addresses[..3].join(",");
    let start = |id: usize, options: &[&str]| {
        let (id, data) = (id.to_string(), data.join(id.to_string()));
        let common = ["--id", &id, "--nodes", &founders, "--data", data.to_str().unwrap(), "--quiet"];
        Server::start(&[&common, options].concat())
    };

    let mut servers: Vec<_> = (1..=3).map(|id| start(id, &[])).collect();
    let on = |arguments: &[&str]| run(&[&["--nodes", &founders], arguments].concat());
    assert_eq!(on(&["put", "k", "v", "--timeout", "20s"]).code, Some(0));

    // A node that has lost its file cannot restart, because the other nodes detect the loss.
    servers[1].process.kill();
    fs::remove_file(data.join("2/storage.redb")).unwrap();
    let lost = run(&["serve", "--id", "2", "--nodes", &founders, "--data", data.join("2").to_str().unwrap()]);
    assert!(lost.code == Some(1) && lost.err.contains("node 2 has lost its disk"), "{lost:?}");

    let _joins = start(4, &["--listen", &addresses[3]]);
    let new = format!("4={}", addresses[3]);
    let members = format!("the members are 1={},3={},{new}\n", addresses[0], addresses[2]);
    for _ in 0..2 {
        let replaced = on(&["replace", "2", &new]);
        assert_eq!((replaced.out.as_str(), replaced.code), (members.as_str(), Some(0)), "{replaced:?}");
    }

    eventually("all know of the change", || {
        let status = on(&["status"]).out;
        let rows: Vec<Vec<_>> = status.lines().map(|line| line.split('\t').collect()).collect();
        rows.iter().map(|row| [row[0], row[2], row[3]]).eq(["1", "3", "4"].map(|id| [id, "ready", "3"]))
    });

    servers[0].process.kill();
    assert_eq!(on(&["get", "k"]).out, "v\n");
    let wrong = on(&["replace", "2", "5=127.0.0.1:1"]);
    assert!(wrong.code == Some(1) && wrong.err.contains("node 2 is not a member"), "{wrong:?}");
}

#[test]
fn options_come_from_a_file_and_the_environment_too() {
    let (directory, http_address) = (directory("options"), free_addresses(1).remove(0));
    fs::create_dir_all(&directory).unwrap();
    let file = directory.join("storage.toml");
    let data = directory.join("data");
    let text = format!(
        "nodes = ['127.0.0.1:0']\ntimeout = '1s'\nquiet = 1\n[serve]\nid = 1\ndata = {data:?}\nhttp = '{http_address}'\n"
    );
    fs::write(&file, text).unwrap();

    let node = Server::start(&["--config", file.to_str().unwrap()]);
    assert!(data.exists());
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
    assert!(
        code == 200 && metrics.contains("\nstorage_keys 1\n") && metrics.ends_with("# EOF\n"),
        "{metrics}"
    );
    assert!(metrics.contains("\nstorage_writes_total 1\n"), "{metrics}");
    assert_eq!(http(&http_address, "/nothing").unwrap().0, 404);

    fs::write(&file, "nodse = ['a:1']").unwrap();
    let misspelt = run(&["--config", file.to_str().unwrap(), "get", "k"]);
    assert!(misspelt.code == Some(2) && misspelt.err.contains("there is no option `nodse`"), "{misspelt:?}");

    let missing = run(&["--config", "/nowhere", "get", "k"]);
    assert!(missing.code == Some(2) && missing.err.contains("/nowhere"), "{missing:?}");
}

#[test]
fn data_that_cannot_be_used_is_told() {
    let data = directory("damaged");
    let path = data.to_str().unwrap();
    let serve = |id: &str, nodes: &str| run(&["serve", "--id", id, "--nodes", nodes, "--data", path]);
    let node = Server::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--data", path]);
    assert_eq!(run(&["--nodes", &node.address, "put", "k", "v"]).code, Some(0));

    let second = serve("1", "127.0.0.1:0");
    assert!(second.code == Some(1) && second.err.contains("another process uses it"), "{second:?}");

    drop(node);
    let other = serve("2", "1=127.0.0.1:1,2=127.0.0.1:0");
    assert!(other.code == Some(1) && other.err.contains("the data of node 1, not of node 2"), "{other:?}");

    let file = data.join("storage.redb");
    let whole = fs::read(&file).unwrap();
    let alterations: [fn(&mut Vec<u8>); 3] = [
        |bytes| bytes.iter_mut().skip(4096).for_each(|byte| *byte ^= 0x55),
        |bytes| bytes[0] ^= 1,
        |bytes| bytes.truncate(bytes.len() / 2),
    ];
    for (number, alter) in alterations.into_iter().enumerate() {
        let mut bytes = whole.clone();
        alter(&mut bytes);
        fs::write(&file, bytes).unwrap();

        let damaged = serve("1", "127.0.0.1:0");
        assert_eq!(damaged.code, Some(1), "{number}: {damaged:?}");
        assert!(damaged.err.contains("storage.redb: it is damaged"), "{number}: {damaged:?}");
        assert!(damaged.err.contains("storage replace"), "{number}: {damaged:?}");
    }
}

#[test]
fn a_node_with_a_damaged_file_is_replaced_while_the_others_serve() {
    let cluster = Cluster::new("replaced");
    let nodes = cluster.addresses.join(",");
    let on = |arguments: &[&str]| run(&[&["--nodes", &nodes, "--timeout", "20s"], arguments].concat());
    let [first, second, third] = [1, 2, 3].map(|id| cluster.start(id, "true"));
    assert_eq!(on(&["put", "a", "before", "--write-quorum", "all"]).code, Some(0));

    drop(third);
    let data = cluster.data.join("3");
    fs::write(data.join("storage.redb"), [0x55; 8192]).unwrap();
    let damaged = on(&["serve", "--id", "3", "--data", data.to_str().unwrap()]);
    assert!(damaged.code == Some(1) && damaged.err.contains("it is damaged"), "{damaged:?}");
    assert_eq!(on(&["put", "b", "meanwhile"]).code, Some(0));

    let new = Server::start(&["--id", "4", "--listen", "127.0.0.1:0", "--nodes", &nodes, "--quiet"]);
    let new_node = format!("4={}", new.address);
    assert_eq!(on(&["replace", "3", &new_node]).code, Some(0));
    assert_eq!(on(&["get", "c", "--read-quorum", "all"]).code, Some(4), "all know the new members");

    drop((first, second));
    assert_eq!(run(&["--nodes", &new_node, "--read-quorum", "1", "scan"]).out, "a = before\nb = meanwhile\n");
}

#[test]
fn load_and_a_live_view() {
    let node = Server::alone();

    let bench =
        run(&["--nodes", &node.address, "bench", "--duration", "300ms", "--clients", "4", "--keys", "10"]);
    assert!(
        bench.code == Some(0) && bench.out.contains("writes") && bench.out.contains("failed  0"),
        "{bench:?}"
    );

    let mut top = spawn_program(&["--nodes", &node.address, "top", "--every", "50ms"]);
    assert!(top.line().contains("/s\t"), "the first table");
    assert!(top.line().contains("/s\t"), "the next one");
}
