//! Tests token renewal when a node's connect hook hangs or fails with `Unavailable`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::testing::Cluster;
use gorums_core::{Backoff, Configuration, MetadataMap, NodeId, Server, Status};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::tokens::token;
use crate::common::{ECHO, MS, OnNode, SECOND, Test, text};

/// A delay that exceeds the server's time limit for a hook.
const HANGS: Duration = Duration::from_secs(3_600);

/// The connect hook of node 1. The other nodes accept every client.
#[derive(Default)]
struct Hook {
    runs: AtomicU64,
    has_recovered: AtomicBool,
}

struct Fixture {
    _cluster: Cluster,
    nodes: Configuration,
    tokens: watch::Sender<MetadataMap>,
    hook: Arc<Hook>,
}

impl Fixture {
    /// Starts a cluster in which node 1's hook returns `Unavailable` after `delay`, until the hook recovers.
    async fn new(delay: Duration, backoff: Backoff) -> Self {
        let hook = Arc::<Hook>::default();
        let shared = hook.clone();
        let server = move |id: NodeId| {
            let hook = shared.clone();
            Server::builder().add_service(Test::new(1)).on_connect(move |_| {
                let hook = hook.clone();
                async move {
                    if id != 1 || hook.has_recovered.load(SeqCst) {
                        return Ok(());
                    }
                    hook.runs.fetch_add(1, SeqCst);
                    sleep(delay).await;
                    Err(Status::unavailable("the token service is down"))
                }
            })
        };
        let mut cluster = Cluster::in_memory(3, server).await;

        let tokens = watch::Sender::new(token(0));
        let nodes = cluster
            .configure(|builder| builder.metadata_from(tokens.subscribe()).backoff(backoff).jitter_seed(1))
            .unwrap();
        nodes.nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
        Self { _cluster: cluster, nodes, tokens, hook }
    }

    fn rotate_tokens(&self, period: Duration) {
        let tokens = self.tokens.clone();
        tokio::spawn(async move {
            for number in 1.. {
                sleep(period).await;
                tokens.send_replace(token(number));
            }
        });
    }

    /// Makes a failover call that starts at node 1, and returns its latency, or `None` if it failed.
    async fn time_failover(&self, order_key: u8) -> Option<Duration> {
        let start = Instant::now();
        let call = self.nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(order_key);
        call.failover(&self.nodes).await.ok().map(|_| start.elapsed())
    }
}

#[tokio::test(start_paused = true)]
async fn rotating_tokens_do_not_stall_failovers_at_a_hung_hook() {
    for period in [700 * MS, 1_300 * MS, 3_700 * MS] {
        for order_key in [0, 1] {
            let fixture = Fixture::new(HANGS, Backoff::default()).await;
            fixture.rotate_tokens(period);
            sleep(15 * SECOND).await;

            let call = async |number: u32| {
                sleep(number * 303 * MS).await;
                fixture.time_failover(order_key).await
            };
            let results = join_all((0..200).map(call)).await;

            let failures = results.iter().filter(|time| time.is_none()).count();
            assert!(failures <= 2, "{failures} failures with period {period:?} and order key {order_key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_renewal_triggers_immediate_dial_without_delaying_calls() {
    let delay = 300 * MS;
    let fixture = Fixture::new(delay, Backoff { initial: 100 * MS, max: 3_600 * SECOND }).await;
    fixture.tokens.send_replace(token(1));
    sleep(delay + MS).await;
    let runs_before = fixture.hook.runs.load(SeqCst);

    fixture.tokens.send_replace(token(2));
    let time = fixture.time_failover(0).await;
    sleep(MS).await;

    assert_eq!(time, Some(Duration::ZERO));
    assert_eq!(fixture.hook.runs.load(SeqCst), runs_before + 1);
}

#[tokio::test(start_paused = true)]
async fn call_after_first_renewal_reaches_recovered_node() {
    let fixture = Fixture::new(300 * MS, Backoff { initial: 3_600 * SECOND, max: 3_600 * SECOND }).await;

    fixture.hook.has_recovered.store(true, SeqCst);
    fixture.tokens.send_replace(token(1));

    fixture.nodes.nodes()[0].rpc(&ECHO, text("x")).await.unwrap();
}
