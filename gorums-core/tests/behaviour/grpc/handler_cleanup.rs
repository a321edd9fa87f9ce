//! No matter how a call to a gRPC service ends, its handler stops and nothing leaks.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use gorums_core::testing::{Direction, Traffic};
use gorums_core::{Code, ServerStats};
use tokio::time::sleep;
use tonic::{IntoStreamingRequest, Request};

use crate::common::{Text, spawn, text};
use crate::grpc::echo::{Seen, chat, count, talk, unary};
use crate::grpc::fixture::Fixture;

const UNARY: &str = "/test.Echo/Unary";
const CHAT: &str = "/test.Echo/Chat";
const COUNT: &str = "/test.Echo/Count";

/// Returns a request stream that sends `texts` and then stays open forever.
fn open_stream(texts: &'static [&'static str]) -> impl IntoStreamingRequest<Message = Text> {
    Request::new(stream::iter(texts.iter().map(|content| text(content))).chain(stream::pending()))
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_call_stops_its_handler() {
    let fixture = Fixture::new(|builder| builder);
    let mut client = fixture.raw().await;
    let is_idle = |stats: ServerStats, seen: &Seen| stats.grpc_calls == 0 && seen.running() == 0;

    let cancellations = async {
        for (path, message) in [
            (UNARY, text("hang")),
            (CHAT, text("hang")),
            (COUNT, Text { text: "x".repeat(1 << 20), number: 1_000 }),
        ] {
            let (response, mut sink) = client.open(path, &message, None);
            if path != CHAT {
                sink.send_data(Bytes::new(), true).unwrap();
            }
            client.drive(fixture.eventually("the handler starts", |_, seen| seen.running() == 1)).await;
            client.drive(sleep(Duration::from_millis(50))).await;
            assert_eq!(fixture.seen.running(), 1, "{path}");
            assert_eq!(fixture.server.stats().grpc_calls, 1, "{path}");

            drop((response, sink));
            client.drive(fixture.eventually("the handler stops", is_idle)).await;
        }
    };
    fixture.undisturbed(cancellations).await;
    assert_eq!(fixture.server.stats().connections, 2, "the connection should stay open");

    drop(client);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn broken_connection_stops_its_handlers() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();
    let mut replies = chat(channel.clone(), CHAT, open_stream(&["one", "hang"])).await.unwrap();
    assert_eq!(replies.next().await.unwrap().unwrap(), text("one"));
    let hung_call = spawn(unary(channel.clone(), UNARY, text("hang")));
    fixture.eventually("both calls start", |stats, seen| stats.grpc_calls == 2 && seen.running() == 2).await;

    fixture.faults.reset();
    fixture.eventually("both calls end", |stats, seen| stats.grpc_calls == 0 && seen.running() == 0).await;
    hung_call.await.unwrap().unwrap_err();

    drop((replies, channel));

    fixture.finish().await;
}

/// If a handler passes the request body to another task, that task sees an error when the call ends, rather
/// than a normal end of stream.
#[tokio::test(start_paused = true)]
async fn detached_request_body_fails_when_the_call_ends() {
    let fixture = Fixture::new(|builder| builder);
    let mut client = fixture.raw().await;
    let is_aborted = |_: ServerStats, seen: &Seen| *seen.detached.lock().unwrap() == Some(Code::Aborted);

    // The first call's deadline passes while its request stream is still open.
    let late = client.open(CHAT, &text("detach"), Some("2S"));
    client.drive(sleep(Duration::from_millis(1_900))).await;
    assert_eq!(fixture.seen.running(), 1);
    client.drive(sleep(Duration::from_millis(200))).await;
    fixture.eventually("the first body is aborted", is_aborted).await;

    // The client cancels the second call.
    *fixture.seen.detached.lock().unwrap() = None;
    let cancelled = client.open(CHAT, &text("detach"), None);
    client.drive(fixture.eventually("the second handler starts", |_, seen| seen.running() == 1)).await;
    drop(cancelled);
    client.drive(fixture.eventually("the second body is aborted", is_aborted)).await;

    drop((late, client));

    fixture.finish().await;
}

/// A shutdown waits for a hung call until the drain timeout expires, and no longer.
#[tokio::test(start_paused = true)]
async fn shutdown_aborts_hung_calls_after_the_drain_timeout() {
    let drain = Duration::from_secs(3);
    let fixture = Fixture::new(|builder| builder.drain_timeout(drain));
    let channel = fixture.channel();

    let mut replies = chat(channel.clone(), CHAT, open_stream(&["one", "hang"])).await.unwrap();
    assert_eq!(replies.next().await.unwrap().unwrap(), text("one"));
    let unread = count(channel.clone(), Text { text: "x".repeat(1 << 20), number: 1_000 }).await.unwrap();
    let hung_call = spawn(unary(channel.clone(), UNARY, text("hang")));
    fixture.eventually("all three calls start", |stats, _| stats.grpc_calls == 3).await;
    fixture.call().await;

    let shutdown = fixture.finish_with(async move {
        hung_call.await.unwrap().unwrap_err();
        drop((replies, unread, channel));
    });
    let took = shutdown.await;

    assert!(took >= drain && took < drain + Duration::from_millis(100), "{took:?}");
}

/// A call in progress still receives its replies after the shutdown has started.
#[tokio::test(start_paused = true)]
async fn shutdown_lets_calls_finish() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();
    let (sender, mut replies) = talk(&channel).await;

    let finishes = async {
        sleep(Duration::from_millis(500)).await;
        for number in 0..3 {
            sender.send(Text { text: "late".into(), number }).await.unwrap();
            assert_eq!(replies.next().await.unwrap().unwrap().number, number);
        }
        drop(sender);
        assert!(replies.next().await.is_none());
        drop((replies, channel));
    };

    let took = fixture.finish_with(finishes).await;
    assert!(took >= Duration::from_millis(500) && took < Duration::from_millis(600), "{took:?}");
}

/// The server sends GOAWAY on an idle connection, but still answers a call that races with it.
#[tokio::test(start_paused = true)]
async fn idle_connection_closes_gracefully() {
    let idle = Duration::from_secs(5);
    let fixture = Fixture::new(|builder| builder.idle_timeout(idle));
    let mut client = fixture.raw().await;

    let response = client.begin(UNARY, &text("x"), None);
    client.answer(response).await;
    sleep(Duration::from_millis(4_900)).await;
    assert_eq!(fixture.server.stats().connections, 1);

    // Delay the GOAWAY, so that the client starts its next call before receiving it.
    fixture.faults.set(Direction::ToClient, Traffic::Delay(Duration::from_millis(50)));
    client.drive(sleep(Duration::from_millis(110))).await;
    let response = client.begin(UNARY, &text("y"), None);
    let answer = fixture.undisturbed(client.answer(response)).await;
    fixture.faults.set(Direction::ToClient, Traffic::Forward);
    assert_eq!(answer.trailers.unwrap().get("grpc-status").unwrap(), "0");
    client.closed().await;
    fixture.eventually("the idle connection closes", |stats, _| stats.connections == 1).await;

    // The connection is closed even if the client ignores the GOAWAY.

    let silent = fixture.raw().await;
    fixture.undisturbed(sleep(2 * idle + Duration::from_millis(100))).await;
    assert_eq!(fixture.server.stats().connections, 1);
    drop((client, silent));

    // A well-behaved client reconnects transparently.
    let channel = fixture.channel();
    for _ in 0..3 {
        unary(channel.clone(), UNARY, text("x")).await.unwrap();
        fixture.undisturbed(sleep(idle + Duration::from_millis(100))).await;
        assert_eq!(fixture.server.stats().connections, 1);
    }

    drop(channel);
    fixture.finish().await;
}
