//! A client may number its streams, and list the ones that are draining, as a draft specification of Gorums for
//! Go proposes.

use gorums_core::wire::Envelope;
use prost::Message;

use crate::common::{Cluster, ECHO, number};
use crate::go_peer::client::GoClient;

fn request(id: u64) -> Vec<u8> {
    let payload = number(id).encode_to_vec().into();
    Envelope { message_seq_no: id, method: ECHO.name().into(), payload, ..Envelope::default() }
        .encode_to_vec()
}

#[tokio::test]
async fn new_stream_waits_for_draining_stream() {
    let cluster = Cluster::start(1).await;
    let mut old = GoClient::open(cluster.addresses[0], &[("gorums-stream", "token.1")]).await;
    assert_eq!(old.headers().await["gorums-accepted"], "1");

    let mut new =
        GoClient::open(cluster.addresses[0], &[("gorums-stream", "token.2"), ("gorums-draining", "1")]).await;
    new.send(&request(3)).await;
    new.headers().await;

    for id in [1, 2] {
        old.send(&request(id)).await;
        old.receive().await;
    }
    old.close().await;

    new.receive().await;
    assert_eq!(cluster.seen(0), [1, 2, 3]);
}
