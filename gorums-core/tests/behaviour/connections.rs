//! Connections that close early, carry several streams, or stay silent.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use bytes::Bytes;
use gorums_core::wire::{Envelope, Messages, NODE_STREAM};
use gorums_core::*;
use prost::Message as _;

/// A generous timeout whose only purpose is to turn a hang into a failure.
const PATIENCE: Duration = Duration::from_secs(30);

fn frame(envelope: &Envelope) -> Bytes {
    let body = envelope.encode_to_vec();
    let mut out = vec![0];
    out.extend_from_slice(&(body.len() as u32).to_be_bytes());
    out.extend_from_slice(&body);
    out.into()
}

/// The peer replies and immediately closes the connection.
#[tokio::test]
async fn reply_sent_just_before_close_is_delivered() {
    let (client, server) = tokio::io::duplex(1 << 20);
    let client = std::sync::Mutex::new(Some(client));
    let connector = move |_: Arc<str>| -> futures_util::future::BoxFuture<'static, std::io::Result<BoxedIo>> {
        let io = client.lock().unwrap().take();
        Box::pin(async move {
            io.map(|io| Box::new(io) as BoxedIo).ok_or_else(|| std::io::ErrorKind::ConnectionRefused.into())
        })
    };

    spawn(async move {
        // Use a Go node's HTTP/2 settings, so that the client sends no other message before its request.
        let mut connection =
            h2::server::Builder::new().max_frame_size(16_384).handshake(server).await.unwrap();
        let (request, mut respond) = connection.accept().await.unwrap().unwrap();

        let mut body = request.into_body();
        let data =
            tokio::select! { d = body.data() => d.unwrap().unwrap(), _ = connection.accept() => panic!() };
        let mut messages = Messages::new(1 << 20);
        messages.add(data);
        let request = Envelope::from_message(messages.next_message().unwrap().unwrap()).unwrap();

        let mut response = http::Response::new(());
        response.headers_mut().insert("content-type", "application/grpc".parse().unwrap());
        let mut sink = respond.send_response(response, false).unwrap();
        let reply = Envelope {
            message_seq_no: request.message_seq_no,
            method: request.method.clone(),
            payload: request.payload.clone(),
            ..Default::default()
        };
        sink.send_data(frame(&reply), false).unwrap();
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().unwrap());
        sink.send_trailers(trailers).unwrap();

        // Write the reply without yielding, so that the client cannot run before the connection closes.
        poll_fn(|cx| {
            assert!(connection.poll_accept(cx).is_pending());
            std::task::Poll::Ready(())
        })
        .await;
        drop((connection, sink, body)); // closes the socket
    });

    let configuration =
        Configuration::builder().nodes(["node:1"]).connector(connector).connect_lazy().unwrap();
    let reply = configuration.nodes()[0].rpc(&ECHO, text("x")).send().await;
    assert!(reply.is_ok(), "the reply arrived, but: {}", reply.unwrap_err());
}

/// Opens two streams on one connection with the default window, as a proxy would.
#[tokio::test]
async fn idle_stream_does_not_use_up_connection_window() {
    let cluster = Cluster::start(1).await;
    let io = tokio::net::TcpStream::connect(cluster.addresses[0]).await.unwrap();
    let (client, connection) = h2::client::handshake(io).await.unwrap();
    spawn(connection);

    let mut open_streams = Vec::new();
    for stream in 1..=2 {
        let mut client = client.clone().ready().await.unwrap();
        let request = http::Request::post(format!("http://x{NODE_STREAM}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .unwrap();
        let (response, mut sink) = client.send_request(request, false).unwrap();

        let envelope = Envelope {
            message_seq_no: 1 << 20,
            method: "test.Test.Echo".into(),
            payload: text("hello").encode_to_vec().into(),
            ..Default::default()
        };
        sink.send_data(frame(&envelope), false).unwrap();

        let mut body = response.await.unwrap().into_body();
        let data = within(&format!("the reply on stream {stream}"), body.data()).await.unwrap().unwrap();
        assert!(data.len() > 5);
        body.flow_control().release_capacity(data.len()).unwrap();
        open_streams.push((sink, body));
    }
}

/// The port accepts connections but never responds, as if its process were suspended.
#[tokio::test(start_paused = true)]
async fn silent_node_is_considered_down() {
    let kept = Arc::new(std::sync::Mutex::new(Vec::new()));
    let dials = kept.clone();
    let connector = move |_: Arc<str>| -> futures_util::future::BoxFuture<'static, std::io::Result<BoxedIo>> {
        let (client, server) = tokio::io::duplex(1 << 20);
        kept.lock().unwrap().push(server);
        Box::pin(async move { Ok(Box::new(client) as BoxedIo) })
    };
    let configuration =
        Configuration::builder().nodes(["node:1"]).connector(connector).connect_lazy().unwrap();

    let _ = configuration.wait_connected().await;
    tokio::time::sleep(Duration::from_secs(30)).await;

    let start = tokio::time::Instant::now();
    let error = configuration.nodes()[0].rpc(&ECHO, text("x")).send().await.unwrap_err();
    assert!(
        start.elapsed() < Duration::from_secs(1),
        "after 30 s of silence ({} dials): {error} after {:?}",
        dials.lock().unwrap().len(),
        start.elapsed()
    );
}

#[tokio::test]
async fn accepts_maximum_keepalive_interval() {
    let cluster = Cluster::start(1).await;
    let configuration = Configuration::builder()
        .nodes(cluster.addresses.iter().map(ToString::to_string))
        .keepalive(Duration::MAX, Duration::from_secs(3))
        .connect_lazy()
        .unwrap();

    configuration.quorum_call(&ECHO, text("x")).timeout(PATIENCE).all().await.unwrap();
    tokio::time::sleep(100 * MS).await;
    configuration.quorum_call(&ECHO, text("x")).timeout(PATIENCE).all().await.unwrap();
}
