//! Extending a configuration with more nodes, and moving a node to a new address.

use gorums_core::testing::{Network, Traffic};
use gorums_core::{ConfigError, Configuration, Server};

use crate::common::{ECHO, NOTE, OnConfiguration, OnNode, SAFE, Test, eventually, number, spawn, text};

/// Creates a configuration whose nodes are never called.
fn idle(nodes: &[(u32, &str)]) -> Configuration {
    Configuration::builder().node_map(nodes.iter().copied()).connect_lazy().unwrap()
}

#[tokio::test]
async fn known_nodes_keep_their_connections() {
    let all = idle(&[(1, "a:1"), (2, "b:1")]);
    let more = all.extend([(2, "b:1"), (3, "c:1"), (1, "a:1")]).unwrap();
    assert_eq!(more.to_string(), "[1=a:1, 2=b:1, 3=c:1]");
    assert_eq!(more.without([3]), all);
    assert_eq!(all.without([1]).extend([(1, "a:1")]).unwrap(), all, "the node is still in use elsewhere");
    assert_eq!(all.extend::<u32, &str>([]).unwrap(), all);

    let moved = more.extend([(2, "d:1")]).unwrap();
    assert_eq!(moved.to_string(), "[1=a:1, 2=d:1, 3=c:1]");
    assert_ne!(moved.node(2), more.node(2));
    assert_eq!(more.extend([(2, "b:1")]).unwrap(), more, "the old address is still in use too");
    assert_eq!(moved.extend([(2, "b:1")]).unwrap(), more, "the node can move back");

    // Set operations compare nodes by id.
    assert_eq!(moved.union(&more).unwrap(), moved);
    assert_eq!(moved.difference(&all).node_ids().collect::<Vec<_>>(), [3]);

    let swapped = all.extend([(1, "b:1"), (2, "a:1")]).unwrap();
    assert_eq!(swapped.to_string(), "[1=b:1, 2=a:1]");
}

#[tokio::test]
async fn local_node_stays_local() {
    let all = Configuration::builder().local_node(1, Test::new(7)).node(2, "b:1").connect_lazy().unwrap();
    let more = all.extend([(1, "a:1"), (2, "b:1"), (3, "c:1")]).unwrap();
    assert_eq!(more.node(1), all.node(1));
    assert_eq!(more.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap().number, 7);
}

#[tokio::test]
async fn rejects_duplicate_ids_and_addresses() {
    let all = idle(&[(1, "a:1"), (2, "b:1")]);
    let error = all.extend([(3, "a:1")]).unwrap_err();
    assert_eq!(error.to_string(), "nodes 1 and 3 have the same address a:1: one process would vote twice");

    let error = all.extend([(1, "b:1")]).unwrap_err();
    assert!(matches!(error, ConfigError::DuplicateAddress { .. }), "{error}");

    let error = all.extend([(3, "c:1"), (3, "d:1")]).unwrap_err();
    let text = "node id 3 is listed twice, for c:1 and d:1: each node needs its own id";
    assert_eq!(error.to_string(), text);

    // A node may reuse a removed node's address, but the old and new configurations can then no longer be
    // merged.
    let replaced = all.without([1]).extend([(3, "a:1")]).unwrap();
    let error = replaced.union(&all).unwrap_err();
    assert!(matches!(error, ConfigError::DuplicateAddress { .. }), "{error}");
}

/// Requests sent before the move arrive once at the old address. Later requests go to the new one.
#[tokio::test(start_paused = true)]
async fn moved_node_receives_each_request_once() {
    let network = Network::new();
    let test = Test::new(1);
    let [faults, _] = ["old:1", "new:1"].map(|address| {
        let listener = network.listen(address);
        let faults = listener.faults();
        spawn(Server::builder().add_service(test.clone()).serve_with_incoming(listener));
        faults
    });
    let seen = || test.seen.numbers.lock().unwrap().clone();
    let old = Configuration::builder().nodes(["old:1"]).connector(network).connect().await.unwrap();

    faults.set_both(Traffic::Hold);
    let in_flight = old.node(1).unwrap().rpc(&SAFE, number(1)).send();
    old.multicast(&NOTE, number(2)).send().unwrap();

    let new = old.extend([(1, "new:1")]).unwrap();
    new.node(1).unwrap().rpc(&ECHO, number(3)).await.unwrap();
    assert_eq!(seen(), [3]);

    drop(old);
    faults.set_both(Traffic::Forward);
    in_flight.await.unwrap();
    eventually("the old connection closes", || faults.connections() == 0).await;
    assert_eq!(seen(), [3, 1, 2]);

    new.node(1).unwrap().rpc(&ECHO, number(4)).await.unwrap();
    assert_eq!(seen(), [3, 1, 2, 4]);
}
