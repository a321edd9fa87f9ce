//! A call's quorum consists of replies from a single view.

use futures_util::StreamExt;
use gorums_core::membership::{Change, Members, View};
use gorums_core::quorum::gather;
use gorums_core::testing::{Network, Traffic};
use gorums_core::{Configuration, Method, Quorum, Server, Stage};
use tokio::time::sleep;

use super::systems::{Host, PUBLIC_FEED, connect, dialler, stateless_hosts};
use super::world::{World, address};
use crate::common::{ECHO, MS, OnConfiguration, OnNode, SAFE, SECOND, Test, Text, spawn, text};

/// Like `SAFE`, with the version order that generated code would add.
const VERSIONED: Method<Text, Text> = SAFE.reply_order(gorums_core::codegen::reply_order!(Text));

/// Returns a caller with the first view, in a cluster that node 4 has joined. Node 3 has missed the change,
/// so it handles the caller's next request in the old view, 20 ms before the caller hears from the others.
async fn outdated_caller_and_node() -> (Vec<Host>, Members) {
    let network = Network::new();
    let hosts = stateless_hosts(&network, 4);
    let caller = Members::new(connect(dialler(&network, "caller"), [1, 2, 3]));
    caller.refresh().await.unwrap();
    sleep(SECOND).await;

    for id in [1, 2, 4] {
        network.between(&address(3), &address(id)).set_both(Traffic::Hold);
        network.between("caller", &address(id)).set_both(Traffic::Delay(10 * MS));
    }
    hosts[0].members.change(Change::join(4, address(4)), SECOND).await.unwrap();
    (hosts, caller)
}

fn times_handled(hosts: &[Host], text: &str) -> Vec<usize> {
    hosts.iter().map(|host| host.times_handled(text)).collect()
}

#[tokio::test(start_paused = true)]
async fn majority_returns_the_newest_reply_that_it_counted() {
    let network = Network::new();
    let _hosts = stateless_hosts(&network, 3);
    let caller = Members::new(connect(dialler(&network, "caller"), [1, 2, 3]));
    caller.refresh().await.unwrap();
    for id in [2, 3] {
        network.between("caller", &address(id)).set_both(Traffic::Delay(10 * id * MS));
    }

    // Each node replies with its id as the version.
    let reply = caller.call(|nodes| nodes.quorum_call(&VERSIONED, text("read"))).majority().await.unwrap();

    assert_eq!(reply.number, 2);
}

#[tokio::test(start_paused = true)]
async fn idempotent_call_starts_over_in_the_new_view() {
    let (hosts, caller) = outdated_caller_and_node().await;

    let call = caller.call(|nodes| nodes.quorum_call(&SAFE, text("again")));
    let all = call.decide(|view| gather(view.quorums(Quorum::All))).await.unwrap();

    assert_eq!(all.len(), 4);
    assert_eq!(times_handled(&hosts, "again"), [1, 1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn node_that_replied_in_an_earlier_view_counts_as_failed() {
    // With the delay, the reply arrives after the caller has learned the new view.
    for delay in [0, 100] {
        let (hosts, caller) = outdated_caller_and_node().await;
        let request = format!("sleep:{delay}");

        let call = caller.call(|nodes| nodes.quorum_call(&ECHO, text(&request)));
        let error = call.decide(|view| gather(view.quorums(Quorum::All))).await.unwrap_err();

        assert_eq!(error.nodes().iter().map(|error| error.node().get()).collect::<Vec<_>>(), [3]);
        assert!(format!("{error:#}").contains("before the membership changed"), "{error:#}");
        assert!(error.is_ambiguous());
        assert_eq!(times_handled(&hosts, &request), [1, 1, 1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn majority_in_the_new_view_leaves_out_replies_from_the_old_one() {
    for is_staged in [false, true] {
        let (_hosts, caller) = outdated_caller_and_node().await;
        let majority = |view: &View| gather(view.quorums(Quorum::Majority));
        let read = |nodes: &Configuration| nodes.quorum_call(&ECHO, text("read"));

        let replies = if is_staged {
            caller.call(|nodes| read(nodes).staged(Stage::balanced())).decide(majority).await
        } else {
            caller.call(read).decide(majority).await
        };

        let mut nodes: Vec<_> = replies.unwrap().into_iter().map(|(node, _)| node.get()).collect();
        nodes.sort_unstable();
        assert_eq!(nodes, [1, 2, 4], "staged: {is_staged}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_succeeds_with_a_quorum_of_the_view_that_it_started_in() {
    let network = Network::new();
    let hosts = stateless_hosts(&network, 4);
    let caller = Members::new(connect(dialler(&network, "caller"), [1, 2, 3]));
    caller.refresh().await.unwrap();

    let write = caller.call(|nodes| nodes.quorum_call(&ECHO, text("release-sleep:10"))).majority();
    let change = async {
        // The replies are still on their way when the caller learns the new view.
        sleep(MS).await;
        for id in 1..=3 {
            network.between("caller", &address(id)).set_both(Traffic::Delay(SECOND));
        }
        let view = hosts[0].members.change(Change::join(4, address(4)), SECOND).await.unwrap();
        caller.adopt(&view).unwrap();
    };

    let (written, ()) = tokio::join!(write, change);
    written.unwrap();
}

#[tokio::test(start_paused = true)]
async fn streaming_call_from_an_earlier_view_is_rejected() {
    let network = Network::new();
    let hosts = stateless_hosts(&network, 4);
    let caller = Members::new(connect(dialler(&network, "caller"), [1, 2, 3]));
    let first_reply = async || {
        let mut replies = caller.configuration().streaming_call(&PUBLIC_FEED, ()).send();
        StreamExt::next(&mut replies).await.unwrap().result
    };
    first_reply().await.expect("a call on the seeds has no view to check");
    caller.refresh().await.unwrap();

    hosts[0].members.change(Change::join(4, address(4)), SECOND).await.unwrap();
    sleep(SECOND).await;

    let error = first_reply().await.unwrap_err();
    assert!(error.to_string().contains("is at membership epoch 3"), "{error}");
    caller.refresh().await.unwrap();
    first_reply().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_a_stated_cluster_id_excludes_a_server_outside_the_view() {
    let world = World::start();
    spawn(Server::builder().add_service(Test::new(9)).serve_with_incoming(world.network.listen(address(9))));
    let members = world.members();
    members.call(|nodes| nodes.quorum_call(&ECHO, text("x"))).majority().await.unwrap();
    sleep(SECOND).await;
    members.refresh().await.unwrap();

    let extended = members.configuration().extend([(9, address(9))]).unwrap();
    let call = || extended.node(9).unwrap().rpc(&ECHO, text("x"));
    let learned = extended.cluster_id().unwrap();
    assert_eq!(call().await.unwrap().number, 9);

    extended.set_cluster_id(learned);
    sleep(SECOND).await;
    let error = call().await.unwrap_err();
    assert!(format!("{error:#}").contains("a server without a cluster id"), "{error:#}");
}
