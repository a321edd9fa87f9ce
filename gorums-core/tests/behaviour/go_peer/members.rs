//! Systems that have both Rust and Go members.

use gorums_core::{NodeId, System, SystemBuilder};
use prost::Message;
use test_support::Log;
use tracing::Level;

use crate::common::{OnConfiguration, OnNode, answering, within};
use crate::go_peer::client::GoClient;
use crate::go_peer::server::GoServer;
use crate::go_peer::storage::{READ_QC, READ_RPC};
use crate::go_peer::with_id;
use crate::vectors::{ReadResponse, conversation, found, read};

const NODE_ID: &str = "gorums-node-id";
/// As text, `10` sorts before `9`. These addresses are never dialled.
const UNSORTED: [&str; 3] = ["node9:1", "node10:1", "node11:1"];
const SORTED: [&str; 3] = ["node10:1", "node11:1", "node9:1"];

/// Starts member 1, whose handler replies with the id of its caller.
async fn start(members: SystemBuilder) -> System {
    let service = answering(&READ_QC, (), async |_, ctx, _| {
        Ok(found(&ctx.peer_id().map_or(0, NodeId::get).to_string()))
    });
    members.own(1).listen("127.0.0.1:0").bind().await.unwrap().add_service(service).serve()
}

/// Connects to a new member with these headers, and returns its warnings about node ids.
async fn warnings(members: SystemBuilder, headers: &[(&'static str, &str)]) -> Vec<String> {
    let (log, _guard) = Log::capture(Level::WARN);
    let nowhere = gorums_core::Configuration::builder().connector(gorums_core::testing::Network::new());
    let system = start(members.configuration(nowhere)).await;

    let mut peer = GoClient::open(system.local_addr().unwrap(), headers).await;
    peer.send(&conversation(&[6], "node1", true)[0].bytes).await;
    assert_eq!(peer.receive().await.status, None, "a warning must not keep the peer from being served");

    log.take_lines("may disagree on the node ids")
}

#[tokio::test]
async fn warns_about_go_member_if_addresses_are_not_sorted() {
    let lines = warnings(System::builder().nodes(UNSORTED), &[(NODE_ID, "3")]).await;

    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("not sorted"), "{lines:?}");
    assert!(lines[0].contains("`node_map`"), "{lines:?}");
}

#[tokio::test]
async fn warns_about_go_member_that_claims_our_id() {
    let lines = warnings(System::builder().node_map((1..).zip(UNSORTED)), &[(NODE_ID, "1")]).await;

    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("claims the id of this member"), "{lines:?}");
}

#[tokio::test]
async fn does_not_warn_without_cause() {
    let unsorted = || System::builder().nodes(UNSORTED);

    for (what, members, headers) in [
        ("a sorted list", System::builder().nodes(SORTED), &[(NODE_ID, "3")][..]),
        ("explicit ids", System::builder().node_map((1..).zip(UNSORTED)), &[(NODE_ID, "3")]),
        ("a Go client", unsorted(), &[(NODE_ID, "0")]),
        ("a Rust member", unsorted(), &[(NODE_ID, "3"), ("gorums-features", "cancel")]),
        ("a Go member that does not sort", unsorted(), &[(NODE_ID, "3"), ("user-agent", "grpc-go/1.79.3")]),
    ] {
        assert_eq!(warnings(members, headers).await, [""; 0], "{what}");
    }
}

/// With `WithStreamDedup`, a Go member does not dial the members with lower ids. It calls them over their own
/// streams.
#[tokio::test]
async fn member_that_never_dials_is_reached_through_the_configuration() {
    let server = GoServer::bind().await;
    let system = start(System::builder().node(1, "127.0.0.1:1").node(2, server.address())).await;
    let mut peer = server.accept().await;
    within("both members", system.configuration().wait_connected()).await.unwrap();

    peer.send(&conversation(&[18], "node1/2", false)[0].bytes).await;
    let sender = ReadResponse::decode(peer.receive().await.payload).unwrap().value;
    assert_eq!(sender, "2");

    let call = system.configuration().quorum_call(&READ_QC, read("k")).send();
    let id = peer.receive().await.message_seq_no;
    peer.send(&with_id(&conversation(&[6], "node1", false)[0].bytes, id)).await;
    call.all().await.unwrap();

    assert_eq!(system.peers().node_ids().map(NodeId::get).collect::<Vec<_>>(), [1]);
}

/// Go sends its calls to a member over the newest stream that claims the member's id, but only our main stream
/// serves calls.
#[tokio::test]
async fn only_the_main_stream_claims_a_member_id() {
    let server = GoServer::bind().await;
    let system = start(System::builder().node(1, "127.0.0.1:1").node(2, server.address())).await;
    let mut main = server.accept().await;

    let _call = system.configuration().node(2).unwrap().rpc(&READ_RPC, read("k")).order_key(7).send();
    let keyed = main.next_stream().await;

    assert_eq!(main.head.headers[NODE_ID], "1");
    assert_eq!(keyed.headers.get(NODE_ID), None);
}
