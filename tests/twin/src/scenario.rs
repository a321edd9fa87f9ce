//! A scenario runs one kind of call under up to two faults, for ten minutes of virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use gorums::testing::Network;
use gorums::{BoxedIo, Configuration, Connector, MetadataMap};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::calls::{Call, Failure};
use crate::costs::{Cost, Costs};
use crate::nodes::{CLIENT, FAULTY, Fault, NODES, Replica, address};

/// The interval at which calls start, whether or not earlier ones have finished.
const PAUSE_BETWEEN_CALLS: Duration = Duration::from_millis(250);
/// The number of calls in ten minutes.
const CALLS: u32 = 2_400;
/// The number of warm-up calls before the faults begin, during which the client connects and measures node
/// latencies.
const HEALTHY_CALLS: u32 = 8;

pub(crate) struct Scenario {
    call: Call,
    /// The faults, assigned in order to the [faulty](FAULTY) nodes.
    faults: Vec<Fault>,
}

impl Scenario {
    /// Returns every kind of call combined with no fault, with each fault, and with each pair of faults.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let mut mixes = vec![Vec::new()];
        for (index, first) in Fault::ALL.into_iter().enumerate() {
            mixes.push(vec![first]);
            mixes.extend(Fault::ALL[index..].iter().map(|second| vec![first, *second]));
        }
        mixes.into_iter().flat_map(|faults| Call::ALL.map(|call| Self { call, faults: faults.clone() }))
    }

    pub(crate) fn run(&self) -> Costs {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime without I/O needs no resources").block_on(self.measure())
    }

    async fn measure(&self) -> Costs {
        let network = Network::new();
        let dials = Arc::<AtomicU64>::default();
        let replicas: Vec<_> = (1..=NODES).map(|id| Replica::start(id, &network)).collect();
        let tokens = watch::Sender::new(token(0));
        let nodes = Configuration::builder()
            .nodes((1..=NODES).map(address))
            .connector(Counting { inner: network.from(CLIENT), dials: dials.clone() })
            .metadata_from(tokens.subscribe())
            .jitter_seed(1)
            .connect_lazy()
            .expect("the addresses are valid");

        for _ in 0..HEALTHY_CALLS {
            assert!(self.call.make(&nodes).await.is_ok(), "{self}: a call has failed before the faults");
            sleep(PAUSE_BETWEEN_CALLS).await;
        }

        for (id, fault) in FAULTY.into_iter().zip(&self.faults) {
            replicas[id as usize - 1].fail(*fault).await;
        }

        let timed_call = async |number: u32| {
            sleep(number * PAUSE_BETWEEN_CALLS).await;
            let start = Instant::now();
            let result = self.call.make(&nodes).await;
            if self.faults.contains(&Fault::RefusesTokens) {
                // The client fetches a new token, which will be rejected too.
                tokens.send_replace(token(number + 1));
            }
            (start.elapsed(), result.err())
        };
        let calls: Vec<_> = (0..CALLS).map(timed_call).collect::<FuturesUnordered<_>>().collect().await;

        let mut costs = costs_of(&calls);
        costs.set(Cost::Dials, dials.load(Relaxed));
        costs.set(Cost::Requests, replicas.iter().map(Replica::requests).sum());
        costs
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<_> = self.faults.iter().map(|fault| format!("{fault:?}")).collect();
        let faults = if faults.is_empty() { "nothing".to_owned() } else { faults.join(" and ") };
        write!(f, "{:?} beside {faults}", self.call)
    }
}

fn costs_of(calls: &[(Duration, Option<Failure>)]) -> Costs {
    let times = || calls.iter().map(|(time, _)| *time);
    let failures = || calls.iter().filter_map(|(_, failure)| failure.as_ref());

    let mut costs = Costs::default();
    costs.set(Cost::Failed, failures().count() as u64);
    costs.set(Cost::Ambiguous, failures().filter(|failure| failure.is_ambiguous).count() as u64);
    costs.set(Cost::Longest, times().max().unwrap_or_default().as_millis() as u64);
    costs.set(Cost::Waited, times().sum::<Duration>().as_secs());
    costs
}

fn token(number: u32) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", number.into());
    metadata
}

/// A connector that counts connection attempts.
struct Counting<C> {
    inner: C,
    dials: Arc<AtomicU64>,
}

impl<C: Connector> Connector for Counting<C> {
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        self.dials.fetch_add(1, Relaxed);
        self.inner.connect(address)
    }
}
