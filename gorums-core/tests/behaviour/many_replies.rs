//! When many replies arrive together, they are routed in batches.

use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::Server;
use gorums_core::testing::{Cluster, Direction, Traffic};

use crate::common::{ECHO, OnNode, Test, spawn, text};

const CALLS: usize = 500;

#[tokio::test(start_paused = true)]
async fn reply_routing_yields_between_batches_and_loses_nothing_on_reset() {
    let mut cluster = Cluster::in_memory(1, |_| Server::builder().add_service(Test::new(1))).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();

    let faults = cluster.faults(1).clone();
    faults.set(Direction::ToClient, Traffic::Hold);
    let callers = (0..CALLS).map(|_| {
        let node = configuration.nodes()[0].clone();
        let faults = faults.clone();
        spawn(async move {
            node.rpc(&ECHO, text("x")).await.unwrap();
            // All the replies arrived together, so resetting the connection must not lose any.
            faults.reset();
            node.pending()
        })
    });
    let callers = join_all(callers);

    tokio::time::sleep(Duration::from_millis(100)).await;
    faults.set(Direction::ToClient, Traffic::Forward);

    let unrouted = callers.await.into_iter().map(Result::unwrap).max().unwrap();
    assert!(unrouted > CALLS / 2, "the first caller ran when only {unrouted} replies were left");
}
