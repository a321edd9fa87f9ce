//! A hosted gRPC service behaves as it would on any other gRPC server.

use futures_util::{StreamExt, TryStreamExt, stream};
use gorums_core::{Code, Status};

use crate::common::{Text, text};
use crate::grpc::echo::{chat, count, talk, unary};
use crate::grpc::fixture::Fixture;

const UNARY: &str = "/test.Echo/Unary";
const CHAT: &str = "/test.Echo/Chat";
/// A message size that exceeds the stream and connection windows at both ends.
const LARGE: usize = 9 << 20;

#[tokio::test(start_paused = true)]
async fn serves_all_call_types_alongside_the_node_stream() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();

    let calls = async {
        assert_eq!(unary(channel.clone(), UNARY, text("hello")).await.unwrap(), text("hello"));

        let message = Text { text: "again".into(), number: 1_000 };
        let replies = count(channel.clone(), message).await.unwrap();
        let numbers: Vec<_> = replies.map_ok(|reply| reply.number).try_collect().await.unwrap();
        assert_eq!(numbers, (1..=1_000).collect::<Vec<_>>());

        let (sender, mut replies) = talk(&channel).await;
        for number in 0..100 {
            let message = Text { text: "turn".into(), number };
            sender.send(message.clone()).await.unwrap();
            assert_eq!(replies.next().await.unwrap().unwrap(), message);
        }
        drop(sender);
        assert!(replies.next().await.is_none());
    };
    fixture.undisturbed(calls).await;

    let peers = std::mem::take(&mut *fixture.seen.peers.lock().unwrap());
    assert_eq!(peers.len(), 1, "the handler should see its peer");
    assert!(peers[0].peer_addr().is_none());
    assert!(peers[0].peer_certificates().is_none());

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn transfers_messages_larger_than_the_window_in_both_directions() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();
    let large = Text { text: "x".repeat(LARGE), number: 7 };

    let calls = async {
        let reply = unary(channel.clone(), UNARY, large.clone()).await.unwrap();
        assert!(reply == large, "the reply differs");

        let requests = stream::iter(vec![large.clone(); 3]);
        let replies: Vec<_> =
            chat(channel.clone(), CHAT, requests).await.unwrap().try_collect().await.unwrap();
        assert!(replies == vec![large.clone(); 3], "the replies differ");
    };
    fixture.undisturbed(calls).await;

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn handler_errors_reach_the_client_unchanged() {
    let fixture = Fixture::new(|builder| builder);

    let mut client = fixture.raw().await;
    let response = client.begin(UNARY, &text("fail"), None);
    let answer = client.answer(response).await;
    assert!(answer.only_headers, "{answer:?}");
    assert!(answer.data.is_empty(), "{answer:?}");
    assert!(answer.trailers.is_none(), "{answer:?}");
    assert_eq!(answer.headers.get("grpc-status").unwrap(), "9");
    drop(client);

    let channel = fixture.channel();
    let calls = async {
        let status = unary(channel.clone(), UNARY, text("fail")).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.message(), "told to fail");
        assert_eq!(status.metadata().get("why").unwrap(), "because");

        let requests = stream::iter([text("one"), text("fail")]);
        let mut replies = chat(channel.clone(), CHAT, requests).await.unwrap();
        assert_eq!(replies.next().await.unwrap().unwrap(), text("one"));
        let status = replies.next().await.unwrap().unwrap_err();
        assert_eq!(status.code(), Code::Aborted);
        assert_eq!(status.message(), "told to fail");
    };
    fixture.undisturbed(calls).await;

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn handler_panic_fails_only_its_own_call() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();

    let calls = async {
        let status = unary(channel.clone(), UNARY, text("panic")).await.unwrap_err();
        assert_eq!(status.code(), Code::Internal);
        assert_eq!(status.message(), "the handler panicked");

        let (sender, mut replies) = talk(&channel).await;
        sender.send(text("one")).await.unwrap();
        assert_eq!(replies.next().await.unwrap().unwrap(), text("one"));
        sender.send(text("panic")).await.unwrap();
        assert_eq!(replies.next().await.unwrap().unwrap_err().code(), Code::Internal);

        assert_eq!(unary(channel.clone(), UNARY, text("after")).await.unwrap(), text("after"));
    };
    fixture.undisturbed(calls).await;

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn unknown_paths_return_unimplemented() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();

    // The error message explains that gorums methods are called over the node stream.
    for path in ["/test.Nobody/Unary", "/test.Test/Echo", "/stream.Gorums/Other", "/test.Echo", "/"] {
        let status = unary(channel.clone(), path, text("x")).await.unwrap_err();
        assert_eq!(status.code(), Code::Unimplemented, "{path}");
        let expected = format!(
            "no gRPC service for {path} here; methods of gorums services are called over the stream \
             /stream.Gorums/NodeStream"
        );
        assert_eq!(status.message(), expected);
    }

    let status = unary(channel.clone(), "/test.Echo/Nothing", text("x")).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert_eq!(status.message(), "no such method of test.Echo");

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn server_enforces_the_deadline() {
    let fixture = Fixture::new(|builder| builder);
    // Unlike tonic's client, the raw client does not enforce the deadline itself.
    let mut client = fixture.raw().await;

    let start = tokio::time::Instant::now();
    let response = client.begin(UNARY, &text("hang"), Some("3S"));
    let answer = fixture.undisturbed(client.answer(response)).await;
    let status = Status::from_header_map(&answer.headers).unwrap();
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert_eq!(status.message(), "the deadline expired on the server");
    assert_eq!(start.elapsed().as_secs(), 3);
    assert_eq!(fixture.seen.running(), 0);

    // A malformed timeout is ignored.
    let response = client.begin(UNARY, &text("x"), Some("no timeout"));
    let answer = client.answer(response).await;
    assert_eq!(Status::from_header_map(&answer.trailers.unwrap()).unwrap().code(), Code::Ok);

    drop(client);
    fixture.finish().await;
}
