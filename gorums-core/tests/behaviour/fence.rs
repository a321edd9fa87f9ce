//! G1 across reconnects: a request that was reported as lost never runs after a later one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{ECHO, NOTE, OnNode, SAFE, Test, number, spawn, text, within};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{BoxedIo, Code, Configuration, Incoming, NodeErrorKind, PeerLimits, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot};

/// Controls a connection whose client end can be closed while its server end stays open. The client's last
/// bytes can then be delivered late.
struct HalfOpen {
    hold: oneshot::Sender<()>,
    holds: oneshot::Receiver<()>,
    close: oneshot::Sender<()>,
    deliver: oneshot::Sender<()>,
}

impl HalfOpen {
    /// Holds back everything that the client sends from now on, until `deliver` is signalled.
    async fn hold(self) -> Held {
        self.hold.send(()).unwrap();
        self.holds.await.unwrap();
        Held { close: self.close, deliver: self.deliver }
    }
}

struct Held {
    close: oneshot::Sender<()>,
    deliver: oneshot::Sender<()>,
}

struct Signals {
    hold: oneshot::Receiver<()>,
    holds: oneshot::Sender<()>,
    close: oneshot::Receiver<()>,
    deliver: oneshot::Receiver<()>,
}

async fn carry(mut client: DuplexStream, mut server: DuplexStream, mut signals: Signals) {
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
        _ = &mut signals.hold => {}
    }
    let _ = signals.holds.send(());

    let mut late = Vec::new();
    tokio::select! {
        _ = client.read_to_end(&mut late) => {}
        _ = &mut signals.close => {}
    }

    drop(client);
    let _ = signals.deliver.await;
    let _ = server.write_all(&late).await;
    let _ = tokio::io::copy(&mut server, &mut tokio::io::sink()).await;
}

/// Starts a server, and returns a configuration for it and a receiver for the connections that it opens.
fn client(test: &Test) -> (Configuration, mpsc::UnboundedReceiver<HalfOpen>) {
    let (connect, connections) = mpsc::unbounded_channel();
    let (accept, mut accepted) = mpsc::unbounded_channel::<DuplexStream>();
    let incoming = futures_util::stream::poll_fn(move |cx| {
        accepted.poll_recv(cx).map(|io| io.map(|io| io::Result::Ok(Incoming::from(io))))
    });

    let connector = move |_: Arc<str>| -> BoxFuture<'static, io::Result<BoxedIo>> {
        let (client, near) = duplex(1 << 16);
        let (far, server) = duplex(1 << 16);
        let (hold, on_hold) = oneshot::channel();
        let (on_holds, holds) = oneshot::channel();
        let (close, on_close) = oneshot::channel();
        let (deliver, on_deliver) = oneshot::channel();
        let signals = Signals { hold: on_hold, holds: on_holds, close: on_close, deliver: on_deliver };
        spawn(carry(near, far, signals));
        accept.send(server).unwrap();
        connect.send(HalfOpen { hold, holds, close, deliver }).unwrap();
        async { Ok(Box::new(client) as BoxedIo) }.boxed()
    };

    spawn(Server::builder().add_service(test.clone()).serve_with_incoming(incoming));
    let configuration =
        Configuration::builder().nodes(["node:1"]).connector(connector).connect_lazy().unwrap();
    (configuration, connections)
}

#[tokio::test]
async fn lost_request_that_arrives_late_never_runs() {
    let test = Test::new(1);
    let (configuration, mut connections) = client(&test);
    let node = configuration.node(1).unwrap();
    node.rpc(&ECHO, number(1)).await.unwrap();

    let first = connections.recv().await.unwrap().hold().await;
    let lost = node.rpc(&ECHO, number(2)).send();
    let one_way = node.unicast(&NOTE, number(3));
    one_way.await.unwrap();
    first.close.send(()).unwrap();
    let error = within("the lost call", lost).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");

    within("a call over the new connection", node.rpc(&ECHO, number(4)).wait_for_ready(true)).await.unwrap();
    first.deliver.send(()).unwrap();
    for _ in 0..100 {
        node.rpc(&ECHO, number(5)).await.unwrap();
    }

    assert_eq!(test.seen.numbers.lock().unwrap()[..3], [1, 4, 5], "a lost request ran after a later one");
    configuration.close().await;
}

/// The old stream's handlers keep their turns, so requests on the new stream start only after those handlers
/// return.
#[tokio::test(start_paused = true)]
async fn new_stream_waits_for_old_streams_handler() {
    let test = Test::new(1);
    let (configuration, mut connections) = client(&test);
    let node = configuration.node(1).unwrap();

    let slow = node.rpc(&ECHO, text("sleep:3000")).send();
    let first = connections.recv().await.unwrap();
    while test.seen.texts.lock().unwrap().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    let first = first.hold().await;
    first.close.send(()).unwrap();
    slow.await.unwrap_err();

    let start = tokio::time::Instant::now();
    node.rpc(&ECHO, text("next")).wait_for_ready(true).await.unwrap();
    assert!(start.elapsed() > Duration::from_secs(2), "started while the old handler still held the turn");
    assert_eq!(test.seen.overlaps.load(std::sync::atomic::Ordering::SeqCst), 0);
    configuration.close().await;
}

#[tokio::test(start_paused = true)]
async fn request_whose_rejection_is_lost_does_not_run_after_later_ones() {
    let test = Test::new(1);
    let service = test.clone();
    let limits = PeerLimits::new().requests_per_second(1);
    let mut cluster =
        Cluster::in_memory(1, move |_| Server::builder().add_service(service.clone()).peer_limits(limits))
            .await;
    let node = cluster.configuration().nodes()[0].clone();
    node.rpc(&ECHO, number(1)).await.unwrap();

    cluster.faults(1).set(Direction::ToClient, Traffic::Drop);
    let refused = node.rpc(&SAFE, number(2)).send();
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    node.unicast(&NOTE, number(3)).send().unwrap();
    tokio::time::sleep(Duration::from_millis(1_200)).await;

    cluster.faults(1).set_both(Traffic::Forward);
    let result = refused.await;
    assert_eq!(*test.seen.numbers.lock().unwrap(), [1, 3]);
    assert_eq!(result.unwrap_err().status().unwrap().code(), Code::ResourceExhausted);
}
