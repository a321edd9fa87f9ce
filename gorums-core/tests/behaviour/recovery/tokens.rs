//! Tests recovery from a rejected token, which the application renews through `metadata_from`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{Backoff, Configuration, MetadataMap, Next, NodeState, Server, ServerCall, Status};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{GIGABIT, echo};
use crate::common::{ECHO, MS, OnConfiguration, OnNode, SECOND, Test, text};

/// How many consecutive token renewals can each trigger an immediate dial before the rate limit applies.
pub(super) const BURST: u64 = 16;

pub(super) fn token(number: u64) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", number.into());
    metadata
}

/// Starts three nodes that accept only token 2. Also returns a counter of the tokens that they have checked.
pub(super) async fn token_checking_cluster() -> (Cluster, Arc<AtomicU64>) {
    let checks = Arc::<AtomicU64>::default();
    let counted = checks.clone();
    let server = move |_| {
        let counted = counted.clone();
        Server::builder().add_service(Test::new(1)).on_connect(move |client| {
            counted.fetch_add(1, SeqCst);
            let is_valid = client.metadata().get("token") == token(2).get("token");
            async move { is_valid.then_some(()).ok_or_else(|| Status::unauthenticated("old token")) }
        })
    };
    (Cluster::in_memory(3, server).await, checks)
}

#[tokio::test(start_paused = true)]
async fn next_call_uses_renewed_token() {
    // With a round trip of 40 ms, some of these pauses cause the token to be renewed during a dial.
    for (pause, order_key) in (0..12).flat_map(|step| [0, 1].map(|key| (step * 30 * MS, key))) {
        let (mut cluster, _) = token_checking_cluster().await;
        (1..=3).for_each(|id| cluster.faults(id).set_link(40 * MS, GIGABIT));
        let tokens = watch::Sender::new(token(1));
        let nodes = cluster.configure(|builder| builder.metadata_from(tokens.subscribe())).unwrap();

        echo(&nodes, order_key).await.unwrap_err();
        sleep(pause).await;
        tokens.send_replace(token(2));
        echo(&nodes, order_key).await.unwrap_or_else(|error| panic!("{pause:?}, {order_key}: {error}"));
    }
}

#[tokio::test(start_paused = true)]
async fn each_renewal_ends_back_off_and_dials_once() {
    let (mut cluster, checks) = token_checking_cluster().await;
    let tokens = watch::Sender::new(token(1));
    let backoff = Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND };
    let nodes = cluster
        .configure(|builder| builder.backoff(backoff).jitter_seed(1).metadata_from(tokens.subscribe()))
        .unwrap();
    echo(&nodes, 0).await.unwrap_err();

    let before = checks.load(SeqCst);
    tokens.send_replace(token(3));
    sleep(SECOND).await;
    assert_eq!(checks.load(SeqCst) - before, 3);

    tokens.send_replace(token(2));
    drop(tokens);
    sleep(SECOND).await;
    assert!(nodes.iter().all(|node| node.state() == NodeState::Connected));
}

#[tokio::test(start_paused = true)]
async fn routine_rotations_do_not_fail_calls() {
    let tokens = watch::Sender::new(token(0));
    let sender = Arc::new(OnceLock::new());
    let recorded = sender.clone();
    let server = move |_| {
        let recorded = recorded.clone();
        Server::builder().add_service(Test::new(1)).interceptor(move |call: ServerCall, next: Next| {
            recorded.get_or_init(|| call.context().sender().unwrap());
            next.run(call)
        })
    };
    let mut cluster = Cluster::in_memory(1, server).await;
    cluster.faults(1).set_link(40 * MS, GIGABIT);
    let nodes = cluster.configure(|builder| builder.metadata_from(tokens.subscribe())).unwrap();
    echo(&nodes, 0).await.unwrap();

    for number in 1..=10 {
        tokens.send_replace(token(number));
        sleep(60 * SECOND).await;

        // The stream's token expires, and the next call arrives during the redial.
        cluster.server(1).unwrap().disconnect(*sender.get().unwrap());
        while nodes.nodes()[0].state() == NodeState::Connected {
            sleep(MS).await;
        }
        echo(&nodes, 0).await.unwrap_or_else(|error| panic!("rotation {number}: {error}"));
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_renewals_dial_once_per_second_after_burst() {
    const SECONDS: u64 = 30;
    let long_backoff = Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND };

    // Each case lists whether each renewal uses a new token, the back-off, and the maximum number of dials
    // per node.
    for (is_new, backoff, max_dials) in [
        (true, None, BURST + SECONDS * 5 / 4),
        (true, Some(long_backoff), BURST + SECONDS + 1),
        (false, Some(long_backoff), 1),
    ] {
        for order_key in [0, 1] {
            let (mut cluster, checks) = token_checking_cluster().await;
            let tokens = watch::Sender::new(token(1));
            let configure = |builder: gorums_core::ConfigurationBuilder| {
                let builder = builder.metadata_from(tokens.subscribe()).jitter_seed(1).timeout(10 * MS);
                if let Some(backoff) = backoff { builder.backoff(backoff) } else { builder }
            };
            let nodes = cluster.configure(configure).unwrap();

            let start = Instant::now();
            for number in (3..).take_while(|_| start.elapsed().as_secs() < SECONDS) {
                echo(&nodes, order_key).await.unwrap_err();
                tokens.send_replace(token(if is_new { number } else { 1 }));
                sleep(10 * MS).await;
            }

            let dials = checks.load(SeqCst) / 3;
            assert!(dials <= max_dials, "{is_new}, {backoff:?}, {order_key}: {dials}");

            tokens.send_replace(token(2));
            sleep(SECOND).await;
            echo(&nodes, order_key).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_token_is_tried_in_repeated_bursts_of_renewals() {
    for (wrong_tokens, order_key) in [(2, 0), (2, 1), (BURST - 1, 0), (BURST - 1, 1)] {
        let (mut cluster, _) = token_checking_cluster().await;
        let tokens = watch::Sender::new(token(1));
        let nodes = cluster.configure(|builder| builder.metadata_from(tokens.subscribe())).unwrap();

        for round in 0..2 {
            tokens.send_replace(token(1));
            for id in 1..=3 {
                cluster.restart(id).await;
            }
            // The regular redials during this pause do not count against the rate limit for renewals.
            sleep(20 * SECOND).await;

            for number in 0..wrong_tokens {
                tokens.send_replace(token(3 + number));
                let error = echo(&nodes, order_key).await.unwrap_err();
                assert!(!error.to_string().contains("not been tried"), "{error}");
            }

            tokens.send_replace(token(2));
            let result = echo(&nodes, order_key).await;
            result.unwrap_or_else(|error| panic!("{wrong_tokens}, {order_key}, {round}: {error}"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn accepted_renewals_do_not_count_against_rate_limit() {
    for order_key in [0, 1] {
        let (mut cluster, _) = token_checking_cluster().await;
        let tokens = watch::Sender::new(token(1));
        let nodes =
            cluster.configure(|builder| builder.jitter_seed(1).metadata_from(tokens.subscribe())).unwrap();

        for round in 0..2 * BURST {
            tokens.send_replace(token(1));
            (1..=3).for_each(|id| cluster.faults(id).reset());
            sleep(500 * MS).await;
            echo(&nodes, order_key).await.unwrap_err();
            tokens.send_replace(token(2));
            echo(&nodes, order_key).await.unwrap_or_else(|error| panic!("{order_key}, {round}: {error}"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn error_says_if_latest_token_has_not_been_tried() {
    for order_key in [0, 1] {
        let (mut cluster, checks) = token_checking_cluster().await;
        let tokens = watch::Sender::new(token(1));
        let nodes =
            cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(1)).unwrap();
        let call = || nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(order_key);
        call().await.unwrap_err();

        let mut untried = 0;
        for number in 0..4 * BURST {
            let before = checks.load(SeqCst);
            tokens.send_replace(token(3 + number));
            let error = call().await.unwrap_err();

            assert_eq!(error.stream_status().map(Status::message), Some("old token"));
            let is_untried = checks.load(SeqCst) == before;
            for text in [format!("{error}"), format!("{error:#}")] {
                assert_eq!(text.matches("has not been tried yet").count(), usize::from(is_untried), "{text}");
            }
            untried += u64::from(is_untried);
        }

        assert!(untried > BURST, "{order_key}: {untried}");
    }
}

#[tokio::test(start_paused = true)]
async fn login_loop_succeeds_quickly_when_nodes_learn_tokens_late() {
    for seed in 0..10 {
        let start = Instant::now();
        let tokens = watch::Sender::new(token(u32::MAX.into()));
        let server = move |_| {
            Server::builder().add_service(Test::new(1)).on_connect(move |client| {
                // A token's value is the time at which it was issued, in milliseconds. The nodes start
                // accepting it 60 ms later.
                let presented = client.metadata().get("token").unwrap();
                let issued = presented.to_str().unwrap().parse::<u32>().unwrap();
                let is_known = start.elapsed() >= issued * MS + 60 * MS;
                async move { is_known.then_some(()).ok_or_else(|| Status::unauthenticated("unknown token")) }
            })
        };

        let mut cluster = Cluster::in_memory(3, server).await;
        (1..=3).for_each(|id| cluster.faults(id).set_link(2 * MS, GIGABIT));
        let nodes =
            cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(seed)).unwrap();

        while nodes.quorum_call(&ECHO, text("x")).majority().await.is_err() {
            assert!(start.elapsed() < SECOND, "seed {seed}");
            sleep(10 * MS).await;
            tokens.send_replace(token(start.elapsed().as_millis() as u64));
        }
    }
}

/// Starts three nodes, and lets them reject the client's first token for five minutes. They accept any token
/// once the returned flag is set.
async fn after_long_rejection() -> (Cluster, Configuration, watch::Sender<MetadataMap>, Arc<AtomicBool>) {
    let is_known = Arc::<AtomicBool>::default();
    let checked = is_known.clone();
    let server = move |_| {
        let checked = checked.clone();
        Server::builder().add_service(Test::new(1)).on_connect(move |_| {
            let is_known = checked.load(SeqCst);
            async move { is_known.then_some(()).ok_or_else(|| Status::unauthenticated("unknown issuer")) }
        })
    };

    let mut cluster = Cluster::in_memory(3, server).await;
    let tokens = watch::Sender::new(token(1));
    let backoff = Backoff { initial: 100 * MS, max: 3_600 * SECOND };
    let nodes = cluster
        .configure(|builder| builder.metadata_from(tokens.subscribe()).backoff(backoff).jitter_seed(1))
        .unwrap();

    echo(&nodes, 0).await.unwrap_err();
    sleep(300 * SECOND).await;
    (cluster, nodes, tokens, is_known)
}

#[tokio::test(start_paused = true)]
async fn renewal_resets_long_back_off() {
    for renewals in [1, 2, 20] {
        let (_cluster, nodes, tokens, is_known) = after_long_rejection().await;

        for number in 0..renewals {
            sleep(1_500 * MS).await;
            tokens.send_replace(token(2 + number));
        }

        // The nodes start accepting the token shortly after the client has received it.
        sleep(50 * MS).await;
        is_known.store(true, SeqCst);
        sleep(300 * MS).await;

        echo(&nodes, 0).await.unwrap_or_else(|error| panic!("{renewals}: {error}"));
    }
}

#[tokio::test(start_paused = true)]
async fn call_after_renewal_survives_one_failed_dial() {
    let (_cluster, nodes, tokens, is_known) = after_long_rejection().await;

    tokens.send_replace(token(2));
    let learn = async {
        sleep(MS).await;
        is_known.store(true, SeqCst);
    };
    let (result, ()) = tokio::join!(echo(&nodes, 0), learn);

    result.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rate_limited_renewal_delays_calls_by_one_back_off() {
    const RENEWALS: u32 = 50;
    for order_key in [0, 1] {
        let (mut cluster, _) = token_checking_cluster().await;
        let tokens = watch::Sender::new(token(1));
        let nodes =
            cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(1)).unwrap();
        echo(&nodes, order_key).await.unwrap_err();

        let start = Instant::now();
        let initial = Backoff::default().initial;
        for number in 0..RENEWALS {
            tokens.send_replace(token(3 + u64::from(number)));
            let renewed = Instant::now();
            echo(&nodes, order_key).await.unwrap_err();
            assert!(renewed.elapsed() <= initial + 2 * MS, "{order_key}: {:?}", renewed.elapsed());
        }

        // The delay keeps an application that logs in after every rejection from spinning.
        assert!(start.elapsed() > RENEWALS * initial / 10, "{order_key}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn alternating_between_two_tokens_causes_few_dials() {
    let (mut cluster, checks) = token_checking_cluster().await;
    let tokens = watch::Sender::new(token(1));
    let nodes =
        cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(1)).unwrap();
    echo(&nodes, 0).await.unwrap_err();

    for number in [3, 4].into_iter().cycle().take(1_000) {
        tokens.send_replace(token(number));
        sleep(10 * MS).await;
    }

    let dials_per_second = checks.load(SeqCst) / 3 / 10;
    assert!(dials_per_second <= 2, "{dials_per_second}");
}

#[tokio::test(start_paused = true)]
async fn continuous_renewals_do_not_hide_rejections() {
    for order_key in [0, 1] {
        let (mut cluster, _) = token_checking_cluster().await;
        (1..=3).for_each(|id| cluster.faults(id).set_link(40 * MS, GIGABIT));
        let tokens = watch::Sender::new(token(1));
        let nodes =
            cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(1)).unwrap();

        tokio::spawn(async move {
            for number in 3.. {
                sleep(10 * MS).await;
                tokens.send_replace(token(number));
            }
        });

        for _ in 0..10 {
            let start = Instant::now();
            let error = echo(&nodes, order_key).await.unwrap_err();
            assert!(error.nodes().iter().any(|error| error.stream_status().is_some()), "{error}");
            assert!(start.elapsed() < 500 * MS, "{order_key}: {:?}", start.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_logs_in_after_each_rejection_eventually_succeeds() {
    const OUTAGE: Duration = Duration::from_secs(3);
    // Either the nodes start accepting each token late, or each login revokes the token that is still in
    // transit. Each case lists whether a login revokes the previous token, how long a login takes, and the
    // order key.
    for case in
        [(false, 10 * MS, 0), (false, 10 * MS, 1), (false, SECOND, 0), (true, 10 * MS, 0), (true, 10 * MS, 1)]
    {
        let (revokes, login, order_key) = case;
        let start = Instant::now();
        let tokens = watch::Sender::new(token(0));
        let latest = tokens.subscribe();
        let server = move |_| {
            let latest = latest.clone();
            Server::builder().add_service(Test::new(1)).on_connect(move |client| {
                let sent = client.metadata().get("token").unwrap();
                let issued = sent.to_str().unwrap().parse::<u32>().unwrap() * MS;
                let is_latest = Some(sent) == latest.borrow().get("token");
                let is_known =
                    if revokes { is_latest } else { start.elapsed() >= issued + login / 4 + 70 * MS };
                let is_valid = is_known && issued > OUTAGE;
                async move { is_valid.then_some(()).ok_or_else(|| Status::unauthenticated("unknown token")) }
            })
        };

        let mut cluster = Cluster::in_memory(3, server).await;
        (1..=3).for_each(|id| cluster.faults(id).set_link(40 * MS, GIGABIT));
        let nodes =
            cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(1)).unwrap();

        while echo(&nodes, order_key).await.is_err() {
            assert!(start.elapsed() < OUTAGE + 30 * SECOND, "{case:?}: locked out");
            sleep(login).await;
            tokens.send_replace(token(start.elapsed().as_millis() as u64));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn last_renewal_in_burst_triggers_dial_without_back_off() {
    // With some of these pauses, the token is renewed during two dials in a row.
    for pauses in (1..=4).flat_map(|short| (0..10).map(move |long| [30 * short, 950 + 30 * long])) {
        let (mut cluster, _) = token_checking_cluster().await;
        (1..=3).for_each(|id| cluster.faults(id).set_link(40 * MS, GIGABIT));
        let tokens = watch::Sender::new(token(1));
        let backoff = Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND };
        let nodes = cluster
            .configure(|builder| builder.metadata_from(tokens.subscribe()).backoff(backoff).jitter_seed(1))
            .unwrap();
        echo(&nodes, 0).await.unwrap_err();

        tokens.send_replace(token(4));
        for (pause, number) in pauses.into_iter().zip([3, 2]) {
            sleep(pause * MS).await;
            tokens.send_replace(token(number));
        }

        sleep(1_500 * MS).await;
        assert!(nodes.iter().all(|node| node.state() == NodeState::Connected), "{pauses:?}");
    }
}
