//! Clients that request timestamps continuously and record the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use common::cli::Connection;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tso::Client;

use crate::cli::args::{Scenario, StressOptions, new_client};
use crate::cli::failure::Failure;

const BURST: Duration = Duration::from_millis(300);

/// A successful call and the timestamps that it received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
    pub(crate) first: u64,
    pub(crate) count: u32,
    pub(crate) epoch: u64,
}

/// One client's successful calls, in order, and the number of its failed calls.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) failed: u64,
}

/// A set of running clients, each with its own connections.
pub(crate) struct Load {
    done: Arc<AtomicBool>,
    clients: JoinSet<History>,
}

impl Load {
    pub(crate) fn start(options: &StressOptions, nodes: &Connection) -> Result<Self, Failure> {
        let done = Arc::<AtomicBool>::default();
        let burst = options.scenario == Scenario::Burst;

        let mut clients = JoinSet::new();
        for _ in 0..options.clients {
            let client = new_client(nodes)?;
            clients.spawn(run_client(client, options.batch, options.pause, burst, done.clone()));
        }
        Ok(Self { done, clients })
    }

    pub(crate) async fn finish(self) -> Vec<History> {
        self.done.store(true, Relaxed);
        self.clients.join_all().await
    }
}

async fn run_client(
    client: Client,
    batch: u32,
    pause: Duration,
    burst: bool,
    done: Arc<AtomicBool>,
) -> History {
    let mut history = History::default();
    let load_start = Instant::now();
    while !done.load(Relaxed) {
        let started = Instant::now();
        match client.get_batch(batch).await {
            Ok(stamps) => history.calls.push(Call {
                started,
                ended: Instant::now(),
                first: stamps.first().raw(),
                count: batch,
                epoch: stamps.epoch(),
            }),
            Err(error) => {
                tracing::debug!("{error:#}");
                history.failed += 1;
            }
        }

        // Burst mode alternates between calling at full speed and calling slowly, for equal periods.
        let in_burst = (load_start.elapsed().as_millis() / BURST.as_millis()).is_multiple_of(2);
        match (burst, in_burst) {
            (true, true) => tokio::task::yield_now().await,
            (true, false) => sleep(BURST / 10).await,
            (false, _) => sleep(pause).await,
        }
    }

    client.close().await;
    history
}
