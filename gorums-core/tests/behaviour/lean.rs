//! Rust nodes negotiate lean frames automatically, unless the server has disabled them.

use std::collections::BTreeSet;
use std::sync::Mutex;

use gorums_core::{Configuration, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};

use crate::common::{ECHO, OnNode, Test, spawn, text};

/// The frame type of an HTTP/2 `DATA` frame.
const DATA_FRAME: u8 = 0;
/// The frame type of a lean frame.
const LEAN_FRAME: u8 = 0xf6;

/// Echoes enough data to exceed the windows of two order keys, and returns the types of the large frames that
/// the server sent.
async fn frames_with_replies(server: gorums_core::ServerBuilder) -> BTreeSet<u8> {
    let (client, near) = duplex(64 << 10);
    let (far, accepted) = duplex(64 << 10);
    let incoming = futures_util::stream::iter([Ok(accepted)]);
    spawn(server.add_service(Test::new(1)).serve_with_incoming(incoming));

    // Relay traffic in both directions, and record the frame types from the server.
    let (mut from_client, mut to_client) = split(near);
    let (mut from_server, mut to_server) = split(far);
    spawn(async move { copy(&mut from_client, &mut to_server).await });
    let mut kinds = BTreeSet::new();
    let listen = async {
        while let Ok(head) = from_server.read_u32().await {
            let mut rest = vec![0; 5 + (head >> 8) as usize];
            from_server.read_exact(&mut rest).await.unwrap();
            kinds.extend((rest.len() > 1000).then_some(head as u8));
            to_client.write_all(&[&head.to_be_bytes()[..], &rest].concat()).await.unwrap();
        }
    };

    let client = Mutex::new(Some(client));
    let connector = move |_| std::future::ready(Ok(client.lock().unwrap().take().expect("one connection")));
    let configuration =
        Configuration::builder().nodes(["node:1"]).connector(connector).connect_lazy().unwrap();

    let node = configuration.node(1).unwrap();
    let long = "x".repeat(1 << 20);
    let calls = (0..12).map(|call| node.rpc(&ECHO, text(&long)).order_key(call % 2));
    tokio::select! {
        () = listen => panic!("the server closed the connection"),
        replies = futures_util::future::try_join_all(calls) => drop(replies.unwrap()),
    }
    kinds
}

#[tokio::test(start_paused = true)]
async fn replies_use_lean_frames_by_default() {
    assert_eq!(frames_with_replies(Server::builder()).await, [LEAN_FRAME].into());
}

#[tokio::test(start_paused = true)]
async fn server_can_disable_lean_frames() {
    assert_eq!(frames_with_replies(Server::builder().lean_frames(false)).await, [DATA_FRAME].into());
}
