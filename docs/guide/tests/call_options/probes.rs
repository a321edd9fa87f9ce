//! A scenario for each option, in which the caller or the handlers can observe whether the option applies.

use bytes::Bytes;
use futures_util::FutureExt;
use gorums::testing::Traffic;
use gorums::testing::catalog::CallOption;
use gorums::{CallOptions, Code, MailboxOverflow, MetadataMap, NodeErrorKind, Overflow, Retry};
use tokio::time::{Instant, sleep, timeout};

use crate::nodes::{SECOND, TENANT, WorkClient, World};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Probe {
    Timeout,
    NoTimeout,
    Metadata,
    WaitForReady,
    Retry {
        has_rounds: bool,
    },
    AttemptTimeout {
        has_rounds: bool,
    },
    Essential,
    OrderKey,
    Overflow,
    Mailbox,
    /// Checks whether members reject a call from a caller with a different view. This is not a call option.
    CheckedView,
    /// Checks whether a call fails as soon as its quorum is out of reach. This is not a call option.
    EarlyFailure,
}

/// Returns the probes for an option. The match is exhaustive, so a new option does not compile until it has one.
pub fn probes_of(option: CallOption) -> &'static [Probe] {
    match option {
        CallOption::Timeout => &[Probe::Timeout, Probe::NoTimeout],
        CallOption::Metadata => &[Probe::Metadata],
        CallOption::WaitForReady => &[Probe::WaitForReady],
        CallOption::Retry => &[
            Probe::Retry { has_rounds: false },
            Probe::Retry { has_rounds: true },
            Probe::AttemptTimeout { has_rounds: false },
            Probe::AttemptTimeout { has_rounds: true },
        ],
        CallOption::Essential => &[Probe::Essential],
        CallOption::OrderKey => &[Probe::OrderKey],
        CallOption::Overflow => &[Probe::Overflow],
        CallOption::Mailbox => &[Probe::Mailbox],
    }
}

impl Probe {
    pub fn options(self) -> CallOptions {
        let options = CallOptions::new();
        match self {
            Self::Timeout => options.timeout(30 * SECOND),
            Self::NoTimeout => options.no_timeout(),
            Self::Metadata => {
                let mut metadata = MetadataMap::new();
                metadata.insert(TENANT, "a".parse().unwrap());
                options.metadata(metadata)
            }
            Self::WaitForReady => options.wait_for_ready(true),
            Self::Retry { .. } | Self::AttemptTimeout { .. } => options.retry(self.retry().unwrap()),
            Self::Essential => options.essential(true),
            Self::OrderKey => options.order_key(1),
            Self::Overflow => options.overflow(Overflow::DropNewest),
            Self::Mailbox => options.mailbox(1, MailboxOverflow::Fail),
            Self::CheckedView | Self::EarlyFailure => options,
        }
    }

    pub fn retry(self) -> Option<Retry> {
        let (retry, has_rounds) = match self {
            Self::Retry { has_rounds } => (Retry::up_to(2), has_rounds),
            Self::AttemptTimeout { has_rounds } => (Retry::up_to(1).attempt_timeout(SECOND), has_rounds),
            _ => return None,
        };
        Some(if has_rounds { retry.rounds() } else { retry })
    }

    /// Makes the call, and returns whether it behaved as if the option applied.
    pub async fn observe(self, world: World) -> bool {
        let script = || world.script.lock().unwrap();
        let start = Instant::now();

        // One-way calls return before their handlers start, so wait for the handlers too.
        let call_and_settle = async || {
            let has_succeeded = world.call().await;
            sleep(10 * SECOND).await;
            has_succeeded
        };

        match self {
            Self::Timeout | Self::NoTimeout => {
                script().work = 8 * SECOND;
                let has_succeeded = call_and_settle().await;
                has_succeeded && script().records[0].remaining.is_none_or(|remaining| remaining > 8 * SECOND)
            }
            Self::Metadata => {
                assert!(call_and_settle().await);
                script().records[0].has_tenant
            }
            Self::WaitForReady => outlasts_outage(&world).await,
            Self::Retry { .. } => {
                script().rejection = Some((&[0, 1, 2, 3], Code::Unavailable));
                call_and_settle().await;
                let records = &script().records;
                (0..=3).any(|node| records.iter().filter(|record| record.node == node).count() > 1)
            }
            Self::AttemptTimeout { .. } => {
                script().work = 2 * SECOND;
                !world.call().await
            }
            Self::Essential => is_admitted_under_overload(&world).await,
            Self::OrderKey => {
                for nodes in [&world.nodes, &world.plain] {
                    nodes.block(Bytes::new()).order_key(0).all().await.unwrap();
                }
                assert!(call_and_settle().await);
                script().records[0].at < start + SECOND
            }
            Self::Overflow => is_dropped_by_full_queue(&world),
            Self::Mailbox => {
                let mut call = world.call();
                assert!((&mut call).now_or_never().is_none());
                sleep(SECOND).await;
                !call.await
            }
            Self::CheckedView => {
                call_and_settle().await;
                world.nodes.iter().any(|node| matches!(node.last_error(), Some(NodeErrorKind::Status(_))))
            }
            Self::EarlyFailure => {
                script().work = 2 * SECOND;
                script().rejection = Some((&[1, 2], Code::NotFound));
                assert!(!world.call().await);
                start.elapsed() < SECOND
            }
        }
    }
}

/// Returns whether a call succeeds if it starts while its nodes are known to be down, and they recover a
/// second later.
async fn outlasts_outage(world: &World) -> bool {
    let links = [1, 2, 3].map(|id| world.cluster.faults(id));
    for link in links {
        link.set_both(Traffic::Hold);
        link.reset();
    }

    // Nodes are dialled on first use, so make a call to discover that they are down.
    tokio::join!(timeout(30 * SECOND, world.call()), sleep(30 * SECOND)).0.ok();

    let heal = async {
        sleep(SECOND).await;
        for link in links {
            link.set_both(Traffic::Forward);
        }
    };
    tokio::join!(world.call(), heal).0
}

async fn is_admitted_under_overload(world: &World) -> bool {
    world.script.lock().unwrap().work = SECOND / 2;
    let load = |timeout| world.nodes.ask().timeout(timeout).essential(true).send();

    // Nodes report overload only after requests have expired in their queues.
    let _expiring: Vec<_> = (0..20).map(|_| load(5 * SECOND)).collect();
    let _queued: Vec<_> = (0..40).map(|_| load(30 * SECOND)).collect();
    sleep(8 * SECOND).await;

    world.call().await;
    world.nodes.iter().all(|node| node.stats().refused == 0)
}

/// Fills the queues, and returns whether the call is dropped. This function never yields, so no other task
/// can drain the queues.
fn is_dropped_by_full_queue(world: &World) -> bool {
    for len in [1 << 20, 1 << 15, 1 << 10] {
        let filler = Bytes::from(vec![0; len]);
        while world.nodes.block(filler.clone()).overflow(Overflow::Fail).send().is_ok() {}
    }
    while world.nodes.tell().overflow(Overflow::Fail).send().is_ok() {}

    world.call().now_or_never();
    world.nodes.iter().any(|node| node.stats().queue.dropped > 0)
}
