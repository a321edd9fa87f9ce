//! What clients of real processes do.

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

/// How long keys are used: then come others, so that the history of each is short enough to be judged.
const EPOCH: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(30);

/// What all clients share.
#[derive(Clone)]
pub struct Load {
    pub history: History,
    pub begun: Instant,
    pub done: Arc<AtomicBool>,
    /// Keys that are used at the same time.
    pub keys: u32,
    pub written: Served,
}

impl Load {
    /// For so many clients.
    pub fn new(clients: u32) -> Self {
        Self {
            history: History::default(),
            begun: Instant::now(),
            done: Arc::default(),
            keys: clients * 3 / 2,
            written: Served::default(),
        }
    }

    /// The first of the keys that are used now.
    fn first_key(&self) -> u32 {
        (self.begun.elapsed().as_millis() / EPOCH.as_millis()) as u32 * self.keys
    }

    /// Does an operation and notes it.
    async fn call(&self, store: &Client, key: u32, op: Op) {
        if record(&self.history, store, key.into(), op, Consistency::Linearizable).await.is_ok()
            && op != Op::Get
        {
            self.written.note();
        }
    }

    /// Reads all keys again, when all is well: nothing that was acknowledged may be gone.
    pub async fn read_back(&self, store: &Client) {
        for key in 0..self.first_key() + self.keys {
            self.call(store, key, Op::Get).await;
        }
    }
}

/// Puts, gets and so on until it is told to stop.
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
