//! The client workload for tests with real processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ::common::testing::Served;
use ::common::testing::model::{History, Op};
use raft::{Client, Consistency};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::operation::record;

/// How long a set of keys is used. Rotating the keys keeps each key's history short enough to check.
const EPOCH: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(30);

/// The state shared by all clients.
#[derive(Clone)]
pub struct Load {
    pub history: History,
    pub started: Instant,
    pub done: Arc<AtomicBool>,
    /// The number of keys in use at any one time.
    pub keys: u32,
    pub written: Served,
}

impl Load {
    /// Creates the shared state for the given number of clients.
    pub fn new(clients: u32) -> Self {
        Self {
            history: History::default(),
            started: Instant::now(),
            done: Arc::default(),
            keys: clients * 3 / 2,
            written: Served::default(),
        }
    }

    /// Returns the first key of the current epoch.
    fn first_key(&self) -> u32 {
        (self.started.elapsed().as_millis() / EPOCH.as_millis()) as u32 * self.keys
    }

    /// Performs an operation, and records it in the history.
    async fn call(&self, store: &Client, key: u32, op: Op) {
        let result = record(&self.history, store, key.into(), op, Consistency::Linearizable).await;
        if result.is_ok() && op != Op::Get {
            self.written.note();
        }
    }

    /// Reads every key after the faults have ended, so that the history reveals any lost write.
    pub async fn read_back(&self, store: &Client) {
        for key in 0..self.first_key() + self.keys {
            self.call(store, key, Op::Get).await;
        }
    }
}

/// Performs random operations until `load.done` is set.
pub async fn run(store: Client, client: u32, load: Load) {
    let mut rng = SmallRng::seed_from_u64(client.into());
    for step in 0_u32.. {
        if load.done.load(Relaxed) {
            return;
        }

        let key = load.first_key() + rng.random_range(0..load.keys);
        let value = u64::from(client * 1_000_000 + step);
        let op = match rng.random_range(0..10) {
            0..5 => Op::Get,
            5..8 => Op::Set(Some(value)),
            8 => Op::Delete,
            _ => Op::Swap(None, value),
        };

        load.call(&store, key, op).await;
        sleep(PAUSE.mul_f64(rng.random_range(0.5..1.5))).await;
    }
}
