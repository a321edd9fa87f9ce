//! Runs five processes in network namespaces and replaces them one at a time, while injecting random one-way
//! and two-way partitions, pauses and kills. No call may fail, and each key must be linearizable.
//!
//! Set `GORUMS_SEED=<seed>` to replay a run's faults. Their timing depends on the speed of the machine.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ::common::boxed;
use ::common::testing::model::History;
use ::common::testing::namespace::{self, Hosts};
use ::common::testing::{MS, SECOND, Served, Storm, length, report};
use gorums::membership::{Change, Members};
use gorums::{CallOptions, Configuration, Retry};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use storage::Store;
use tokio::runtime::Handle;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

use crate::operation::{get, set};

const CLIENTS: u64 = 16;
/// The number of keys in use at a time. Clients switch to new keys every two seconds, so that each key's
/// history is short enough to check.
const KEYS: u64 = 24;
/// The call timeout, which is longer than any period without a majority.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow: runs for a fixed time, and needs root"]
fn all_nodes_are_replaced_under_load_and_faults() {
    namespace::run("sustained::partitions::all_nodes_are_replaced_under_load_and_faults", storm());
}

async fn storm() {
    let directory = concat!(env!("CARGO_TARGET_TMPDIR"), "/partitions");
    let mut hosts = Hosts::start(directory, 5, env!("CARGO_BIN_EXE_storage"), &[]);
    let initial_members = hosts.nodes();
    let connect = || {
        let options = CallOptions::new().timeout(TIMEOUT).retry(Retry::until_deadline());
        let nodes = Configuration::builder().node_map(initial_members.clone()).call_options(options);
        Store::new(Members::new(nodes.connect_lazy().unwrap()))
    };

    let admin = connect();
    admin.put("up", "v").await.unwrap();

    let load = Load::new();
    let mut clients = JoinSet::new();
    for number in 1..=CLIENTS {
        clients.spawn(boxed(client(connect(), number, load.clone())));
    }

    let cuts_clients = true;
    let mut storm = Storm::new(&mut hosts, load.served.clone(), cuts_clients);
    let runtime = Handle::current();
    let figures = block_in_place(|| {
        for old in 1..=length(1, 5) {
            storm.rage(length(Duration::ZERO, 120 * SECOND));
            storm.replace(old, |new, address| {
                runtime.block_on(change(&admin, &Change::replace(old, new, address)));
            });
        }
        storm.calm()
    });

    load.done.store(true, Relaxed);
    clients.join_all().await;
    for key in 0..load.first_key() + KEYS {
        load.call(&admin, key, Choice::Get).await;
    }

    load.history.check().unwrap_or_else(|error| panic!("{figures}: {error}"));
    let operations = load.history.len();
    let longest = *load.longest.lock().unwrap();
    report(
        "replaced nodes",
        &format!(
            "{figures}; {operations} operations, none failed, all linearizable, the longest took {longest:.1?}"
        ),
    );
}

/// Applies a membership change. If the node that coordinates it fails, the change is retried on another node.
async fn change(store: &Store, change: &Change) {
    let begun = Instant::now();
    while let Err(error) = store.members().change(change.clone(), TIMEOUT / 4).await {
        assert!(begun.elapsed() < 2 * TIMEOUT, "{change:?}: {error:#}");
    }
}

enum Choice {
    Get,
    Put(u64),
    Delete,
}

/// The state that the clients share.
#[derive(Clone)]
struct Load {
    begun: Instant,
    done: Arc<AtomicBool>,
    served: Served,
    history: History,
    longest: Arc<Mutex<Duration>>,
}

impl Load {
    fn new() -> Self {
        Self {
            begun: Instant::now(),
            done: Arc::default(),
            served: Served::default(),
            history: History::new(),
            longest: Arc::default(),
        }
    }

    /// Returns the first key of the range that is currently in use.
    fn first_key(&self) -> u64 {
        self.begun.elapsed().as_secs() / 2 * KEYS
    }

    async fn call(&self, store: &Store, key: u64, choice: Choice) {
        let called = Instant::now();
        match choice {
            Choice::Get => get(&self.history, store, key).await.unwrap(),
            Choice::Put(value) => set(&self.history, store, key, Some(value)).await.unwrap(),
            Choice::Delete => set(&self.history, store, key, None).await.unwrap(),
        }

        self.served.note();
        let mut longest = self.longest.lock().unwrap();
        *longest = called.elapsed().max(*longest);
    }
}

async fn client(store: Store, number: u64, load: Load) {
    let mut rng = SmallRng::seed_from_u64(number);
    for step in 0.. {
        if load.done.load(Relaxed) {
            break;
        }

        let key = load.first_key() + rng.random_range(0..KEYS);
        let choice = match rng.random_range(0..10) {
            0..5 => Choice::Get,
            5..9 => Choice::Put(number * 1_000_000 + step),
            _ => Choice::Delete,
        };

        load.call(&store, key, choice).await;
        sleep(MS * rng.random_range(15..45)).await;
    }
    store.close().await;
}
