//! Tests connect hooks, which decide who may connect.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{ConfigurationBuilder, ConnectRequest, MetadataMap, NodeId, Server, Status};
use test_support::Ca;
use tokio::time::{Instant, sleep};

use crate::common::{ECHO, OnNode, text};
use crate::tls::fixture::{Fixture, failure};

fn with_metadata(
    builder: ConfigurationBuilder,
    key: &'static str,
    value: &'static str,
) -> ConfigurationBuilder {
    let mut metadata = MetadataMap::new();
    metadata.insert(key, value.parse().unwrap());
    builder.metadata(metadata)
}

/// A connect hook that accepts, rejects, hangs or panics, depending on the client's `mood` metadata.
async fn hook(client: ConnectRequest) -> Result<(), Status> {
    match client.metadata().get("mood").map(|mood| mood.to_str().unwrap()) {
        Some("good") => Ok(()),
        Some("slow") => {
            sleep(Duration::from_secs(3)).await;
            Ok(())
        }
        Some("stuck") => std::future::pending().await,
        Some("panic") => panic!("told to panic"),
        _ => Err(Status::unauthenticated("no good mood")),
    }
}

async fn fixture() -> Fixture {
    Fixture::new(|builder| builder.on_connect(hook), |builder| with_metadata(builder, "mood", "good")).await
}

#[tokio::test(start_paused = true)]
async fn hook_rejects_client_with_status() {
    let reason = "Unauthenticated: no good mood";
    fixture().await.assert_rejects(&|builder| builder, reason, reason).await;
}

#[tokio::test(start_paused = true)]
async fn panicking_hook_rejects_client() {
    let mut fixture = fixture().await;
    let refused = fixture.configure(|builder| with_metadata(builder, "mood", "panic"));

    let error = fixture.undisturbed(failure(refused.node(1).unwrap())).await;
    assert!(format!("{error:#}").contains("the server's connect hook panicked"), "{error}");

    drop(refused);
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn slow_hook_succeeds_but_stuck_hook_times_out() {
    let mut fixture = fixture().await;

    let slow = fixture.configure(|builder| with_metadata(builder, "mood", "slow"));
    let start = Instant::now();
    let call = slow.node(1).unwrap().rpc(&ECHO, text("x"));
    fixture.undisturbed(async { call.await.unwrap() }).await;
    assert!(start.elapsed() >= Duration::from_secs(3), "the call was handled before the hook finished");

    let stuck = fixture.configure(|builder| with_metadata(builder, "mood", "stuck"));
    let start = Instant::now();
    let call = stuck.node(1).unwrap().rpc(&ECHO, text("x")).timeout(Duration::from_secs(60));
    let error = fixture.undisturbed(async { call.await.unwrap_err() }).await;
    assert!(format!("{error:#}").contains("the server's connect hook took longer than 5s"), "{error}");
    assert!(start.elapsed() < Duration::from_secs(6));

    drop((slow, stuck));
    fixture.cluster.finish().await;
}

/// A stuck hook does not keep a stream open after its client has disconnected.
#[tokio::test(start_paused = true)]
async fn hook_is_cancelled_when_client_disconnects() {
    let mut fixture = fixture().await;
    let stuck = fixture.configure(|builder| with_metadata(builder, "mood", "stuck"));
    tokio::time::timeout(Duration::from_secs(1), stuck.wait_connected())
        .await
        .expect_err("the client should not be accepted yet");
    let server = fixture.cluster.server(1).unwrap().clone();

    sleep(Duration::from_millis(100)).await;
    assert_eq!(server.stats().streams, 2);

    stuck.abort().await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(server.stats().streams, 1);

    fixture.cluster.finish().await;
}

/// A rejected client waits longer and longer between connection attempts.
#[tokio::test(start_paused = true)]
async fn rejected_client_backs_off() {
    let asked = Arc::new(AtomicUsize::new(0));
    let counts = asked.clone();
    let server = move |builder: gorums_core::ServerBuilder| {
        let asked = counts.clone();
        builder.on_connect(move |client: ConnectRequest| {
            asked.fetch_add(1, Relaxed);
            hook(client)
        })
    };
    let mut fixture = Fixture::new(server, |builder| with_metadata(builder, "mood", "good")).await;
    let refused = fixture.configure(|builder| builder.jitter_seed(1));

    asked.store(0, Relaxed);
    failure(refused.node(1).unwrap()).await;
    sleep(Duration::from_secs(600)).await;

    let attempts = asked.load(Relaxed);
    assert!((100..500).contains(&attempts), "{attempts} attempts in 10 minutes");

    drop(refused);
    fixture.cluster.finish().await;
}

/// If a client used the same name with every node, a malicious node could open a stream to another node under
/// that name, which would end the client's own stream.
#[tokio::test(start_paused = true)]
async fn client_uses_different_name_with_each_node() {
    let names: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = names.clone();
    let mut cluster = Cluster::in_memory(2, move |_| {
        let seen = seen.clone();
        Server::builder().on_connect(move |client| {
            let name = client.metadata().get("gorums-client").unwrap().to_str().unwrap();
            seen.lock().unwrap().push(name.into());
            async { Ok(()) }
        })
    })
    .await;

    cluster.configuration().wait_connected().await.unwrap();

    {
        let names = names.lock().unwrap();
        assert_eq!(names.len(), 2);
        assert!(names.iter().all(|name| name.len() >= 34), "{names:?}");
        assert_ne!(names[0][..16], names[1][..16]);
        assert_ne!(names[0][16..32], names[1][16..32]);
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn hook_sees_client_id_certificates_and_metadata() {
    type Seen = (Option<NodeId>, String, Option<String>);
    let ca = Ca::new("ca");
    let seen: Arc<Mutex<Vec<Seen>>> = Arc::default();
    let witness = seen.clone();
    let tls = ca.mutual(&["node1"]);
    let server = move |builder: gorums_core::ServerBuilder| {
        let witness = witness.clone();
        let builder = builder.tls(tls.clone()).membership(1, [1, 2]).unwrap();
        builder.on_connect(|_| async { Ok(()) }).on_connect(move |client| {
            let mood = client.metadata().get("mood").map(|mood| mood.to_str().unwrap().to_owned());
            let certificates = client.peer_certificates().unwrap().to_string();
            assert!(client.peer_addr().is_none(), "in-memory connections have no address");
            witness.lock().unwrap().push((client.claimed_id(), certificates, mood));
            async { Ok(()) }
        })
    };

    let two = ca.client_named(&["gorums://node/2"]);
    let healthy = |builder: ConfigurationBuilder| {
        let mut metadata = MetadataMap::new();
        metadata.insert("gorums-node-id", 2.into());
        metadata.insert("mood", "good".parse().unwrap());
        builder.tls(two).metadata(metadata)
    };
    let fixture = Fixture::new(server, healthy).await;

    fixture.healthy().rpc(&ECHO, text("x")).await.unwrap();

    let expected = (NodeId::new(2), "gorums://node/2".to_owned(), Some("good".to_owned()));
    assert_eq!(*seen.lock().unwrap(), [expected]);
    fixture.cluster.finish().await;
}
