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

/// The number of consecutive renewals that trigger an immediate dial.
pub(super) const BURST: u64 = 16;

pub(super) fn token(number: u64) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", number.into());
    metadata
}

/// Starts three nodes that accept only token 2. Also returns a counter of the tokens that they have checked.
pub(super) async fn demanding_a_token() -> (Cluster, Arc<AtomicU64>) {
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
async fn the_next_call_uses_a_renewed_token() {
    // With a round trip of 40 ms, some of these pauses renew the token during a dial.
    for (pause, order_key) in (0..12).flat_map(|step| [0, 1].map(|key| (step * 30 * MS, key))) {
        let (mut cluster, _) = demanding_a_token().await;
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
async fn a_renewed_token_ends_the_back_off_and_a_wrong_one_costs_one_dial() {
    let (mut cluster, checks) = demanding_a_token().await;
    let tokens = watch::Sender::new(token(1));
    let backoff = Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND };
    let builder = |builder: gorums_core::ConfigurationBuilder| builder.backoff(backoff).jitter_seed(1);
    let nodes = cluster.configure(|plain| builder(plain).metadata_from(tokens.subscribe())).unwrap();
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
async fn routine_rotations_fail_no_call() {
    let (tokens, sender) = (watch::Sender::new(token(0)), Arc::new(OnceLock::new()));
    let seen = sender.clone();
    let server = move |_| {
        let seen = seen.clone();
        Server::builder().add_service(Test::new(1)).interceptor(move |call: ServerCall, next: Next| {
            seen.get_or_init(|| call.context().sender().unwrap());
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
async fn renewals_that_are_refused_cause_a_burst_and_then_a_dial_a_second() {
    const SECONDS: u64 = 30;
    let rare = Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND };
    // Whether each token differs from the last, the back-off, and how often each node may be dialled.
    for (is_new, backoff, most) in [
        (true, None, BURST + SECONDS * 5 / 4),
        (true, Some(rare), BURST + SECONDS + 1),
        (false, Some(rare), 1),
    ] {
        for order_key in [0, 1] {
            let (mut cluster, checks) = demanding_a_token().await;
            let tokens = watch::Sender::new(token(1));
            let configure = |builder: gorums_core::ConfigurationBuilder| {
                let builder = builder.metadata_from(tokens.subscribe()).jitter_seed(1).timeout(10 * MS);
                if let Some(backoff) = backoff { builder.backoff(backoff) } else { builder }
            };
            let (nodes, start) = (cluster.configure(configure).unwrap(), Instant::now());
            for number in (3..).take_while(|_| start.elapsed().as_secs() < SECONDS) {
                echo(&nodes, order_key).await.unwrap_err();
                tokens.send_replace(token(if is_new { number } else { 1 }));
                sleep(10 * MS).await;
            }

            let dials = checks.load(SeqCst) / 3;
            assert!(dials <= most, "{is_new}, {backoff:?}, {order_key}: {dials}");

            tokens.send_replace(token(2));
            sleep(SECOND).await;
            echo(&nodes, order_key).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_token_of_a_burst_is_tried_and_the_bucket_refills() {
    for (wrong_tokens, order_key) in [(2, 0), (2, 1), (BURST - 1, 0), (BURST - 1, 1)] {
        let (mut cluster, _) = demanding_a_token().await;
        let tokens = watch::Sender::new(token(1));
        let nodes = cluster.configure(|builder| builder.metadata_from(tokens.subscribe())).unwrap();

        for round in 0..2 {
            tokens.send_replace(token(1));
            for id in 1..=3 {
                cluster.restart(id).await;
            }
            // The regular redials during this pause do not draw from the renewal bucket.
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
async fn accepted_renewals_do_not_drain_the_bucket() {
    for order_key in [0, 1] {
        let (mut cluster, _) = demanding_a_token().await;
        let tokens = watch::Sender::new(token(1));
        let configure = |builder: gorums_core::ConfigurationBuilder| builder.jitter_seed(1);
        let nodes = cluster.configure(|plain| configure(plain).metadata_from(tokens.subscribe())).unwrap();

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
async fn an_error_says_if_the_latest_token_was_not_tried() {
    for order_key in [0, 1] {
        let (mut cluster, checks) = demanding_a_token().await;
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
async fn a_login_loop_gets_in_soon_if_nodes_learn_of_tokens_late() {
    for seed in 0..10 {
        let (start, tokens) = (Instant::now(), watch::Sender::new(token(u32::MAX.into())));
        let server = move |_| {
            Server::builder().add_service(Test::new(1)).on_connect(move |client| {
                // A token is its issue time in milliseconds, and the nodes learn of it 60 ms later.
                let issued =
                    client.metadata().get("token").unwrap().to_str().unwrap().parse::<u32>().unwrap();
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
async fn refusing_for_long() -> (Cluster, Configuration, watch::Sender<MetadataMap>, Arc<AtomicBool>) {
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
    let (tokens, backoff) =
        (watch::Sender::new(token(1)), Backoff { initial: 100 * MS, max: 3_600 * SECOND });
    let nodes = cluster
        .configure(|builder| builder.metadata_from(tokens.subscribe()).backoff(backoff).jitter_seed(1))
        .unwrap();

    echo(&nodes, 0).await.unwrap_err();
    sleep(300 * SECOND).await;
    (cluster, nodes, tokens, is_known)
}

#[tokio::test(start_paused = true)]
async fn a_renewal_starts_a_long_back_off_anew() {
    for renewals in [1, 2, 20] {
        let (_cluster, nodes, tokens, is_known) = refusing_for_long().await;

        for number in 0..renewals {
            sleep(1_500 * MS).await;
            tokens.send_replace(token(2 + number));
        }

        // The nodes learn of the token a little later than the client.
        sleep(50 * MS).await;
        is_known.store(true, SeqCst);
        sleep(300 * MS).await;

        echo(&nodes, 0).await.unwrap_or_else(|error| panic!("{renewals}: {error}"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_call_after_a_renewal_outlasts_one_failed_dial() {
    let (_cluster, nodes, tokens, is_known) = refusing_for_long().await;

    tokens.send_replace(token(2));
    let learn = async {
        sleep(MS).await;
        is_known.store(true, SeqCst);
    };
    tokio::join!(echo(&nodes, 0), learn).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_renewal_that_is_not_due_delays_calls_by_one_back_off() {
    const RENEWALS: u32 = 50;
    for order_key in [0, 1] {
        let (mut cluster, _) = demanding_a_token().await;
        let tokens = watch::Sender::new(token(1));
        let nodes =
            cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(1)).unwrap();
        echo(&nodes, order_key).await.unwrap_err();

        let (start, initial) = (Instant::now(), Backoff::default().initial);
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
async fn two_tokens_in_turn_cause_few_dials() {
    let (mut cluster, checks) = demanding_a_token().await;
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
async fn renewals_that_never_stop_hide_no_refusal() {
    for order_key in [0, 1] {
        let (mut cluster, _) = demanding_a_token().await;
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
async fn a_client_that_logs_in_at_each_refusal_gets_in() {
    const OUTAGE: Duration = Duration::from_secs(3);
    // Either the nodes learn of each token late, or each login revokes the token that is still in transit.
    // Each case gives whether a login revokes the previous token, how long a login takes, and the order key.
    for case in
        [(false, 10 * MS, 0), (false, 10 * MS, 1), (false, SECOND, 0), (true, 10 * MS, 0), (true, 10 * MS, 1)]
    {
        let (revokes, login, order_key) = case;
        let (start, tokens) = (Instant::now(), watch::Sender::new(token(0)));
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
async fn a_token_that_ends_a_burst_of_renewals_waits_out_no_back_off() {
    // With some of these pauses, the token is renewed during two dials in a row.
    for pauses in (1..=4).flat_map(|short| (0..10).map(move |long| [30 * short, 950 + 30 * long])) {
        let (mut cluster, _) = demanding_a_token().await;
        (1..=3).for_each(|id| cluster.faults(id).set_link(40 * MS, GIGABIT));
        let (tokens, backoff) =
            (watch::Sender::new(token(1)), Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND });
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
