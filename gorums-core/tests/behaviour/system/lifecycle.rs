//! Tests how members start and stop.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use gorums_core::{Backoff, BoundServer, ConfigError, Configuration, NodeState, Server, System, SystemError};
use tokio::net::TcpListener;

use crate::common::{ECHO, OnNode, Test, spawn, text, within};
use crate::system::{AsksClient, Member, cluster, serve, stop};

async fn can_be_bound(address: SocketAddr) -> bool {
    TcpListener::bind(address).await.is_ok()
}

/// Corresponds to Go's `TestWaitForConfig`.
#[tokio::test]
async fn wait_for_peers_returns_when_system_stops() {
    let mut members: Vec<_> = System::local_cluster(3).await.unwrap().into_iter().map(Some).collect();
    let first = serve(members[0].take().unwrap());
    let server = first.system.server().clone();
    let initial =
        within("the local peer", first.system.wait_for_peers(|peers| peers.len() == 1)).await.unwrap();
    assert_eq!(initial.len(), 1);
    drop(initial);

    let mut changes = first.system.peer_changes();
    let waiting = spawn(async move { server.wait_for_peers(|peers| peers.len() == 3).await });
    let second = serve(members[1].take().unwrap());
    within("the second member", first.system.wait_for_peers(|peers| peers.contains(2))).await.unwrap();
    assert!(!waiting.is_finished());

    within("stop", second.system.stop()).await.unwrap();
    within("its end", first.system.wait_for_peers(|peers| !peers.contains(2))).await.unwrap();
    within("stop", first.system.stop()).await.unwrap();
    assert!(waiting.await.unwrap().is_none(), "the wait should end when the system stops");

    let mut last = None;
    while let Some(Some(peers)) = futures_util::FutureExt::now_or_never(changes.next()) {
        last = Some(peers.len());
    }
    assert_eq!(last, Some(0));
}

/// Corresponds to Go's `TestSystemStopClosesRegisteredServices` and `TestSystemStopReturnsCloserError`.
#[tokio::test]
async fn stop_runs_hooks_in_order_and_releases_resources() {
    let order = Arc::<Mutex<Vec<u32>>>::default();
    let note = |number| {
        let order = order.clone();
        async move { order.lock().unwrap().push(number) }
    };

    let mut bound = System::local_cluster(1).await.unwrap();
    let bound = bound.remove(0);
    let address = bound.local_addr().unwrap();

    let [one, two, three] = [1, 2, 3].map(note);
    let bound = bound
        .on_stop(async {
            one.await;
            Ok::<_, String>(())
        })
        .on_stop(async {
            two.await;
            Err("the disk is full")
        })
        .on_stop(async {
            three.await;
            Err("not this one")
        });

    let Member { system, alive, .. } = serve(bound);
    system.configuration().ask(text("peers")).all().await.unwrap();
    assert!(alive.upgrade().is_some());

    let error = within("stop", system.stop()).await.unwrap_err();

    assert_eq!(format!("{error:#}"), "the system did not stop cleanly: the disk is full");
    assert_eq!(*order.lock().unwrap(), [1, 2, 3]);
    assert!(
        alive.upgrade().is_none(),
        "the service should be dropped even though it holds the system's configuration"
    );
    assert!(can_be_bound(address).await);
}

/// Corresponds to Go's `TestSystemStopBeforeServeClosesListener` and
/// `TestNewLocalSystemsStopBeforeServeClosesListeners`.
#[tokio::test]
async fn members_that_never_served_release_their_listeners() {
    let systems = System::local_cluster(3).await.unwrap();
    let addresses: Vec<_> = systems.iter().map(|system| system.local_addr().unwrap()).collect();
    for (index, system) in systems.into_iter().enumerate() {
        let local = system.configuration().node(system.id()).unwrap().clone();
        let call = local.rpc(&ECHO, text("x")).send();
        assert!(!can_be_bound(addresses[index]).await);

        if index == 0 {
            drop(system);
        } else {
            within("stop", system.stop()).await.unwrap();
        }

        assert!(within("the call", call).await.is_err());
        assert!(can_be_bound(addresses[index]).await);
    }
}

#[tokio::test]
async fn dropping_system_shuts_it_down() {
    let mut members = cluster(2).await;
    let Member { system, alive, .. } = members.remove(0);
    let address = system.local_addr().unwrap();
    let mut peers = system.peer_changes();

    drop(system);

    within("its peers", async { while !peers.next().await.unwrap().is_empty() {} }).await;
    within("its end", members[0].system.wait_for_peers(|peers| !peers.contains(1))).await.unwrap();
    within("its listener", async {
        while !can_be_bound(address).await {
            tokio::task::yield_now().await;
        }
    })
    .await;
    within("its services", async {
        while alive.upgrade().is_some() {
            tokio::task::yield_now().await;
        }
    })
    .await;

    stop(members).await;
}

/// Both local and remote calls wait for a member that has not started serving yet.
#[tokio::test]
async fn calls_wait_until_member_starts_serving() {
    let mut systems = System::local_cluster(2).await.unwrap().into_iter();
    let first = serve(systems.next().unwrap());
    let second = systems.next().unwrap();

    let local = second.configuration().node(2).unwrap().rpc(&ECHO, text("x")).send();
    let from_first = first.system.configuration().node(2).unwrap().rpc(&ECHO, text("x")).send();
    tokio::task::yield_now().await;

    let second = serve(second);

    assert_eq!(within("the local call", local).await.unwrap().number, 2);
    assert_eq!(within("the remote call", from_first).await.unwrap().number, 2);
    stop(vec![first, second]).await;
}

/// When a member receives a connection from a peer that it considers unreachable, it redials that peer
/// immediately, even though the back-off would last for days.
#[tokio::test]
async fn member_that_connects_is_redialled_immediately() {
    let long = Backoff { initial: Duration::from_secs(1_000_000), max: Duration::from_secs(1_000_000) };
    let mut listeners = Vec::new();
    for _ in 0..2 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses: Vec<_> =
        listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    drop(listeners);

    let member = async |id: u32| {
        let configuration = Configuration::builder().backoff(long);
        let builder = System::builder().own(id).nodes(&addresses).configuration(configuration);
        serve(builder.bind().await.unwrap())
    };

    let first = member(1).await;
    let node = first.system.configuration().node(2).unwrap().clone();
    let mut states = node.states();
    within("a dial", async { while states.next().await != Some(NodeState::Unreachable) {} }).await;

    let second = member(2).await;
    within("peers", first.system.wait_for_peers(|peers| peers.len() == 2)).await.unwrap();
    assert_eq!(within("the call", node.rpc(&ECHO, text("x"))).await.unwrap().number, 2);
    stop(vec![first, second]).await;
}

/// Both systems and servers accept a listener from either Tokio or the standard library.
#[tokio::test]
async fn accepts_std_and_tokio_listeners() {
    const ANY: &str = "127.0.0.1:0";

    let std_listener = std::net::TcpListener::bind(ANY).unwrap();
    let tokio_listener = TcpListener::bind(ANY).await.unwrap();
    let addresses = [std_listener.local_addr().unwrap(), tokio_listener.local_addr().unwrap()];
    let member = |id: u32| System::builder().nodes(addresses).own(id);
    let bound =
        [member(1).with_listener(std_listener).unwrap(), member(2).with_listener(tokio_listener).unwrap()];
    let members = bound.map(serve).into();

    let std_listener = std::net::TcpListener::bind(ANY).unwrap();
    let tokio_listener = TcpListener::bind(ANY).await.unwrap();
    let server = |id| Server::builder().add_service(Test::new(id));
    let servers =
        [server(3).with_listener(std_listener).unwrap(), server(4).with_listener(tokio_listener).unwrap()];
    let addresses = addresses.into_iter().chain(servers.each_ref().map(BoundServer::local_addr));
    let all = Configuration::builder().nodes(addresses).connect_lazy().unwrap();

    for server in servers {
        spawn(server.serve());
    }

    for node in &all {
        let reply = within("a call", node.rpc(&ECHO, text("x"))).await.unwrap();
        assert_eq!(reply.number, u64::from(node.id().get()));
    }

    stop(members).await;
}

#[test]
fn with_listener_fails_outside_runtime() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let error = format!("{:#}", Server::builder().with_listener(listener).unwrap_err());
    assert!(error.starts_with("cannot listen on the given listener: there is no reactor running"), "{error}");
}

/// The other members call back over the connections that the restarted member opens, and can reach all of its
/// services that way.
#[tokio::test]
async fn restarted_member_rejoins_its_peers() {
    let mut members = cluster(3).await;

    let gone = members.remove(2);
    let address = gone.system.address().to_owned();
    stop(vec![gone]).await;
    for member in &members {
        within("its end", member.system.wait_for_peers(|peers| peers.len() == 2)).await.unwrap();
    }

    let addresses: Vec<_> = members.iter().map(|member| member.system.address().to_owned()).collect();
    let bound = System::builder().nodes(addresses).node(3, address).own(3).bind().await.unwrap();
    let back = serve(bound);

    for member in &members {
        let peers = within("the restarted member", member.system.wait_for_peers(|peers| peers.len() == 3))
            .await
            .unwrap();
        let reply = peers.node(3).unwrap().rpc(&ECHO, text("x")).await.unwrap();
        assert_eq!(reply.number, 3);
        let replies: Vec<_> = peers.ask(text("members")).send().collect().await;
        assert_eq!(replies.len(), 3);
    }

    members.push(back);
    stop(members).await;
}

#[tokio::test]
async fn bind_reports_configuration_errors() {
    let bind_error = |builder: gorums_core::SystemBuilder| async { builder.bind().await.unwrap_err() };
    let nodes = || System::builder().nodes(["127.0.0.1:4001", "127.0.0.1:4002"]);
    assert!(matches!(bind_error(nodes()).await, SystemError::NoOwnId));

    let error = bind_error(nodes().own(3)).await;
    assert_eq!(
        error.to_string(),
        "the local id 3 is not among the nodes [1, 2]: add this member's own address to the list"
    );

    let twice = Configuration::builder().nodes(["127.0.0.1:4003"]);
    let free = || nodes().own(1).listen("127.0.0.1:0");
    assert!(matches!(bind_error(free().configuration(twice)).await, SystemError::NodesTwice));

    let error = bind_error(free().node(2, "127.0.0.1:4004")).await;
    assert!(matches!(error, SystemError::Config(ConfigError::DuplicateId { .. })), "{error}");

    let error =
        bind_error(System::builder().node(1 << 20, "127.0.0.1:4001").own(1 << 20).listen("127.0.0.1:0"))
            .await;
    assert!(error.to_string().contains("from 1 to 1048575"), "{error}");

    let error = bind_error(nodes().own(1).listen("256.0.0.1:1")).await;
    assert!(error.to_string().contains("256.0.0.1:1"), "{error}");
}

/// Work that a handler has detached runs to completion, whichever path its request took.
#[tokio::test]
async fn stopping_waits_for_detached_work() {
    for path in ["itself", "as a peer", "over the network"] {
        let mut members = cluster(2).await;
        let other = members.pop().unwrap();
        let member = members.pop().unwrap();
        let id = member.system.id();
        let caller = match path {
            "itself" => member.system.configuration().clone(),
            "as a peer" => member.system.peers(),
            _ => other.system.peers(),
        };

        caller.node(id).unwrap().rpc(&ECHO, text("detach:200")).await.unwrap();
        drop(caller);
        within("stop", member.system.stop()).await.unwrap();

        assert!(member.test.seen.detached.load(SeqCst), "{path}");
        stop(vec![other]).await;
    }
}
