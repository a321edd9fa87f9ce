//! Tests rejections that arrive after the application has renewed its token.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::testing::Cluster;
use gorums_core::{Backoff, Configuration, MetadataMap, NodeId, Server, Status};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::tokens::{BURST, token, token_checking_cluster};
use super::{FAR, GIGABIT, NEAR, echo};
use crate::common::{MS, SECOND, Test};

/// A round-trip time so long that a dial outlasts the initial back-off.
const VERY_FAR: Duration = Duration::from_millis(200);

/// Returns a configuration that starts with the valid token, and the sender that renews it.
fn client(cluster: &mut Cluster, backoff: Backoff, seed: u64) -> (Configuration, watch::Sender<MetadataMap>) {
    let tokens = watch::Sender::new(token(2));
    let nodes = cluster
        .configure(|builder| builder.metadata_from(tokens.subscribe()).backoff(backoff).jitter_seed(seed));
    (nodes.unwrap(), tokens)
}

/// Makes calls with several wrong tokens, and then checks that a call with the valid token succeeds. The near
/// nodes reject each wrong token first, so the distant node's rejections are outdated when they arrive.
async fn try_wrong_tokens_then_a_valid_one(is_main_stream_open: bool, first_key: u8, last_key: u8) {
    for round_trip in [FAR, VERY_FAR] {
        for wrong_tokens in 1..BURST {
            let (mut cluster, _) = token_checking_cluster().await;
            for (id, round_trip) in [(1, NEAR), (2, NEAR), (3, round_trip)] {
                cluster.faults(id).set_link(round_trip, GIGABIT);
            }
            let (nodes, tokens) = client(&mut cluster, Backoff::default(), wrong_tokens);
            if is_main_stream_open {
                echo(&nodes, 0).await.unwrap();
            }

            for number in 0..wrong_tokens {
                tokens.send_replace(token(3 + number));
                echo(&nodes, first_key).await.unwrap_err();
            }

            tokens.send_replace(token(2));
            let case = (round_trip, wrong_tokens, first_key, last_key);
            echo(&nodes, last_key).await.unwrap_or_else(|error| panic!("{case:?}: {error}"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_rejection_from_distant_node_does_not_fail_call() {
    let is_main_stream_open = false;
    for (first_key, last_key) in [(0, 0), (1, 1), (0, 1)] {
        try_wrong_tokens_then_a_valid_one(is_main_stream_open, first_key, last_key).await;
    }
}

#[tokio::test(start_paused = true)]
async fn call_skips_stream_still_opening_with_old_token() {
    let is_main_stream_open = true;
    try_wrong_tokens_then_a_valid_one(is_main_stream_open, 1, 1).await;
}

#[tokio::test(start_paused = true)]
async fn held_request_is_sent_if_node_accepts_old_token() {
    let server = |id: NodeId| {
        let accepts = id == 1;
        Server::builder().add_service(Test::new(1)).on_connect(move |client| {
            let is_valid = accepts || client.metadata().get("token") == token(2).get("token");
            async move { is_valid.then_some(()).ok_or_else(|| Status::unauthenticated("old token")) }
        })
    };
    let mut cluster = Cluster::in_memory(2, server).await;
    cluster.faults(1).set_link(FAR, GIGABIT);
    let (nodes, tokens) = client(&mut cluster, Backoff::default(), 1);
    echo(&nodes, 0).await.unwrap();

    tokens.send_replace(token(1));
    echo(&nodes, 1).await.unwrap_err();

    tokens.send_replace(token(2));
    echo(&nodes, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn routine_token_rotation_does_not_delay_requests() {
    let (mut cluster, _) = token_checking_cluster().await;
    (1..=3).for_each(|id| cluster.faults(id).set_link(FAR, GIGABIT));
    let (nodes, tokens) = client(&mut cluster, Backoff::default(), 1);
    echo(&nodes, 0).await.unwrap();

    let after_rotation = async {
        sleep(FAR / 4).await;
        tokens.send_replace(token(3));
        timeout(FAR * 5 / 4, echo(&nodes, 1)).await.expect("the call should take one round trip")
    };
    tokio::try_join!(echo(&nodes, 1), after_rotation).unwrap();
}

#[tokio::test(start_paused = true)]
async fn call_fails_within_a_few_dials_despite_constant_renewals() {
    for (round_trip, max_dials) in [(40 * MS, 4), (VERY_FAR, 2)] {
        for order_key in [0, 1] {
            let (mut cluster, dials) = token_checking_cluster().await;
            cluster.faults(1).set_link(round_trip, GIGABIT);
            let (nodes, tokens) = client(&mut cluster, Backoff::default(), 1);

            let call = async |number: u32| {
                sleep(number * round_trip / 4).await;
                tokens.send_replace(token(3 + u64::from(number)));
                let before = dials.load(SeqCst);
                let error = echo(&nodes.take(1), order_key).await.unwrap_err();
                assert!(error.nodes()[0].stream_status().is_some(), "{error}");
                dials.load(SeqCst) - before
            };

            let waits = join_all((0..40).map(call)).await;
            assert_eq!(waits.iter().max(), Some(&max_dials), "{round_trip:?}, {order_key}: {waits:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_takes_effect_when_racing_with_rejection() {
    // With such a short back-off, all three nodes fail the call at about the same time.
    let backoff = Backoff { initial: Duration::from_micros(1), max: SECOND };
    let (mut cluster, _) = token_checking_cluster().await;
    for round in 0..100 {
        let (nodes, tokens) = client(&mut cluster, backoff, round);

        for order_key in 0..3 {
            tokens.send_replace(token(1));
            echo(&nodes, order_key).await.unwrap_err();
            tokens.send_replace(token(2));
            echo(&nodes, order_key).await.unwrap_or_else(|error| panic!("{round}, {order_key}: {error}"));
        }
        nodes.close().await;
    }
}
