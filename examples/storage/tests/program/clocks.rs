//! Tests the errors that a writer gets when the stored value has a timestamp in the future.

#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
mod proto {
    include!("../../proto/generated/proto.rs");
}

use crate::common::{Server, run_on};
use gorums::Configuration;
use prost_types::Timestamp;
use proto::{StorageNodeClient, WriteRequest};

#[tokio::test]
async fn write_with_older_timestamp_is_rejected_and_error_names_the_nodes() {
    let servers = Server::cluster(3);
    let addresses: Vec<_> = servers.iter().map(|server| server.address.as_str()).collect();
    let configuration = Configuration::builder().nodes(addresses.clone()).connect_lazy().unwrap();

    let far_future = Some(Timestamp { seconds: 253_402_300_799, nanos: 0 });
    for node in &configuration.nodes()[1..] {
        let request = WriteRequest { key: "k".into(), value: "later".into(), time: far_future };
        assert!(node.write_rpc(request).await.unwrap().new);
    }

    let scripts =
        ["rpc 1 write k now; rpc 2 write k now", "qc write k now", "qc read k; cfg 1,2 write other v"];
    let runs = scripts.map(|script| run_on(&addresses, script));

    assert_eq!(runs.each_ref().map(|run| &*run.out), ["Write OK\n", "", "k = later\nWrite OK\n"]);
    assert_eq!(runs.each_ref().map(|run| run.code), [Some(1), Some(1), Some(0)]);
    assert_eq!(
        runs.map(|run| run.err).concat(),
        "error: `rpc 2 write k now`: k was not updated: the node has a value with a newer timestamp\n\
         error: `qc write k now`: k was not updated on a majority: newer timestamps on node 2, node 3\n"
    );
}
