//! Tests our server against Go clients.

use std::net::SocketAddr;

use gorums_core::wire::Envelope;
use gorums_core::{Code, Server, ServerHandle};
use prost::Message;

use crate::common::{HOUR, eventually, spawn_tcp, within};
use crate::go_peer::client::GoClient;
use crate::go_peer::storage::{READ_RPC, Storage, WRITE_UNICAST};
use crate::go_peer::{FRAME, RECORDED_CALLS, bad_bytes, fields, framed, with_id};
use crate::vectors::{ReadResponse, conversation, read, to_hex, write};

/// Starts our server with the given storage service.
async fn serve(storage: Storage) -> (SocketAddr, ServerHandle) {
    spawn_tcp(Server::builder().add_service(storage)).await
}

/// Encodes a `ReadRPC` request.
fn read_rpc(id: u64, key: &str) -> Vec<u8> {
    let payload = read(key).encode_to_vec().into();
    Envelope { message_seq_no: id, method: READ_RPC.name().into(), payload, ..Envelope::default() }
        .encode_to_vec()
}

#[tokio::test]
async fn our_server_replies_with_the_recorded_bytes() {
    for headers in [&[][..], &[("gorums-node-id", "0"), ("message", "hello")], &[("gorums-node-id", "2")]] {
        let storage = Storage::default();
        let (address, handle) = serve(storage.clone()).await;
        let mut peer = GoClient::open(address, headers).await;
        for request in conversation(&RECORDED_CALLS, "node1", true) {
            peer.send(&request.bytes).await;
        }

        let replies = conversation(&RECORDED_CALLS, "node1", false);
        let mut ids: Vec<_> = replies.iter().map(|reply| reply.seq).collect();
        ids.sort_unstable();
        for id in ids {
            let reply = peer.next().await.unwrap();
            let envelope = Envelope::from_message(reply.clone()).unwrap();
            assert_eq!(envelope.message_seq_no, id);
            if id == 14 {
                // Go returns `Unknown` here, with its own parser's error message.
                let status = envelope.status.unwrap().to_status();
                assert_eq!(status.code(), Code::InvalidArgument);
                assert_eq!(envelope.payload.len(), 0);
                assert!(status.message().contains("proto.Storage.ReadRPC"), "{status}");
                assert_eq!(envelope.method, "proto.Storage.ReadRPC");
                continue;
            }
            let recorded = replies.iter().map(|reply| to_hex(&reply.bytes)).collect::<Vec<_>>();
            assert!(recorded.contains(&to_hex(&reply)), "{}", to_hex(&reply));
        }

        assert_eq!(*storage.writes.lock().unwrap(), ["v", "uni", "multi"]);
        assert_eq!(*storage.metadata.lock().unwrap(), ["abc", "def"]);

        // The one-way calls got no replies, so the next message is the reply to the next request.
        peer.send(&conversation(&[2], "node1", true)[1].bytes).await;
        assert_eq!(peer.receive().await.message_seq_no, 2);
        peer.close().await;
        within("shutdown", handle.shutdown()).await;
    }
}

#[tokio::test]
async fn end_of_stream_message_is_sent_only_to_clients_that_support_it() {
    let (address, _handle) = serve(Storage::default()).await;
    let request = conversation(&[8], "node1", true).remove(0);
    let after = conversation(&[2], "node1", true).remove(1);
    let updates = conversation(&[8], "node1", false);

    for (features, ends) in
        [(None, false), (Some("cancel"), false), (Some("end"), true), (Some("x, end"), true)]
    {
        let headers: Vec<_> = features.iter().map(|list| ("gorums-features", *list)).collect();
        let mut peer = GoClient::open(address, &headers).await;
        peer.send(&request.bytes).await;
        for update in &updates {
            assert_eq!(peer.next().await.unwrap(), update.bytes);
        }

        if ends {
            let mut end = fields(&request.bytes);
            end.truncate(2);
            end.push((3, vec![0x1a, 0]));
            let end: Vec<_> = end.into_iter().flat_map(|(_, field)| field).collect();
            assert_eq!(to_hex(&peer.next().await.unwrap()), to_hex(&end));
        }

        peer.send(&after.bytes).await;
        assert_eq!(peer.receive().await.message_seq_no, after.seq, "{features:?}");
        peer.close().await;
    }
}

#[tokio::test]
async fn replies_omit_method_name_only_if_client_supports_it() {
    let (address, _handle) = serve(Storage::default()).await;
    for (features, method) in [("cancel,end", READ_RPC.name()), ("short", "")] {
        let mut peer = GoClient::open(address, &[("gorums-features", features)]).await;
        peer.send(&read_rpc(7, "k")).await;
        let reply = peer.receive().await;
        assert_eq!(reply.message_seq_no, 7);
        assert_eq!(reply.method_name(), method);
        peer.close().await;
    }
}

#[tokio::test]
async fn malformed_one_way_message_gets_error_reply_as_in_go() {
    let (address, _handle) = serve(Storage::default()).await;
    let mut peer = GoClient::open(address, &[]).await;
    let mut envelope =
        Envelope { message_seq_no: 7, method: WRITE_UNICAST.name().into(), ..Envelope::default() };
    envelope.payload = conversation(&[13], "node1", true)[0].bytes.slice(27..);
    peer.send(&envelope.encode_to_vec()).await;

    let reply = peer.receive().await;
    assert_eq!(reply.message_seq_no, 7);
    assert_eq!(reply.status.unwrap().to_status().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn response_headers_follow_grpc() {
    let (address, _handle) = serve(Storage::default()).await;
    let mut peer = GoClient::open(address, &[]).await;
    let headers = peer.headers().await;
    assert!(headers.get("grpc-status").is_none());

    let mut wrong_path = GoClient::open_path(address, "/stream.Gorums/Other", &[]).await;
    assert_eq!(wrong_path.headers().await["grpc-status"], "12");
}

#[tokio::test]
async fn long_reply_is_split_into_frames() {
    let (address, _handle) = serve(Storage::default()).await;
    let mut peer = GoClient::open(address, &[]).await;
    peer.send(&read_rpc(1, "large")).await;
    let reply = peer.receive().await;
    assert_eq!(ReadResponse::decode(reply.payload).unwrap().value.len(), 200_000);
    assert!(peer.frames.iter().all(|&len| len <= FRAME), "{:?}", peer.frames);
}

#[tokio::test]
async fn long_requests_are_reassembled_from_frames() {
    let storage = Storage::default();
    let (address, _handle) = serve(storage.clone()).await;
    let mut peer = GoClient::open(address, &[]).await;
    peer.send(&conversation(&[23], "node1/3", true)[0].bytes).await;

    // Together, the requests exceed our window, so the server has to replenish it.
    for id in 2..5 {
        let payload = write(&"z".repeat(3 << 20)).encode_to_vec().into();
        let method = WRITE_UNICAST.name().into();
        let request = Envelope { message_seq_no: id, method, payload, ..Envelope::default() };
        peer.send(&request.encode_to_vec()).await;
    }

    let lengths = || storage.writes.lock().unwrap().iter().map(String::len).collect::<Vec<_>>();
    eventually("all requests arrive", || lengths() == [40_000, 3 << 20, 3 << 20, 3 << 20]).await;
}

/// Go sends each message in a separate frame, and h2 closes a connection if too many small frames are waiting
/// to be read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_survives_many_small_frames_while_handler_is_busy() {
    const FRAMES: u64 = 120_000;
    let (storage, gate) = Storage::with_gate();

    let (address, _handle) = serve(storage).await;
    let mut peer = GoClient::open(address, &[]).await;
    peer.send(&read_rpc(1, "gate")).await;

    let small = read_rpc(2, "");
    // This matches the frame size in section 3 of the recording.
    assert_eq!(framed(&small).len(), 30);
    for id in 2..=FRAMES {
        peer.send(&with_id(&small, id)).await;
    }
    within("all frames are written", peer.flushed()).await;

    gate.add_permits(1);
    for id in 1..=FRAMES {
        let reply = peer.receive().await;
        assert_eq!(reply.message_seq_no, id);
        assert_eq!(reply.status, None);
    }
    peer.close().await;
}

/// After a GOAWAY, a Go client closes its side of the stream without waiting for its replies.
#[tokio::test]
async fn client_that_has_finished_sending_still_gets_its_replies() {
    let (storage, gate) = Storage::with_gate();
    let (address, _handle) = serve(storage.clone()).await;
    let mut peer = GoClient::open(address, &[]).await;

    peer.send(&read_rpc(1, "gate")).await;
    peer.send(&read_rpc(2, "k")).await;
    peer.finish_sending();
    eventually("started", || !storage.started.lock().unwrap().is_empty()).await;
    gate.add_permits(1);

    for id in [1, 2] {
        let reply = peer.receive().await;
        assert_eq!(reply.message_seq_no, id);
        assert_eq!(reply.status, None);
    }
    assert_eq!(peer.trailers().await["grpc-status"], "0");
}

#[tokio::test]
async fn closing_client_cancels_its_handlers() {
    let storage = Storage::default();
    let (address, handle) =
        spawn_tcp(Server::builder().add_service(storage.clone()).drain_timeout(HOUR)).await;
    let mut peer = GoClient::open(address, &[]).await;
    peer.send(&read_rpc(1, "hang")).await;
    peer.headers().await;
    eventually("started", || !storage.started.lock().unwrap().is_empty()).await;

    peer.close().await;
    eventually("cancelled", || storage.cancelled.lock().unwrap().len() == 1).await;
    // No handlers remain, so shutdown does not wait for the drain timeout.
    within("shutdown", handle.shutdown()).await;
}

#[tokio::test]
async fn shutdown_does_not_confirm_the_requests_of_a_client_that_cannot_retire() {
    let (address, handle) = serve(Storage::default()).await;
    let mut peer = GoClient::open(address, &[]).await;
    peer.send(&conversation(&[2], "node1", true)[1].bytes).await;
    assert_eq!(peer.receive().await.message_seq_no, 2);

    let (trailers, ()) = tokio::join!(peer.trailers(), within("shutdown", handle.shutdown()));
    assert_eq!(trailers["grpc-status"], "14");
}

#[tokio::test]
async fn malformed_client_message_ends_only_its_stream() {
    let storage = Storage::default();
    let (address, _handle) = serve(storage.clone()).await;
    let mut good = GoClient::open(address, &[]).await;

    for (number, (what, bytes)) in bad_bytes().into_iter().enumerate() {
        let mut peer = GoClient::open(address, &[]).await;
        peer.send(&read_rpc(1, "hang")).await;
        peer.headers().await;

        peer.send_bytes(bytes).await;
        peer.ended().await;
        eventually(what, || storage.cancelled.lock().unwrap().len() == number + 1).await;

        good.send(&read_rpc(7, "k")).await;
        assert_eq!(good.receive().await.status, None, "{what}");
    }
}
