//! Measures the memory of idle connections, and the time that it takes to connect.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};

use super::Measurement;
use super::snapshot::Snapshot;
use crate::contender::Contender;
use crate::recorder::Recorder;
use crate::sample::{Latency, Sample};
use crate::servers::Servers;
use crate::usage::Usage;

/// Limits the number of clients per measurement, so that the machine does not run out of ports.
const MAX_CONNECTS: u64 = 500;
const PATIENCE: Duration = Duration::from_secs(2);

impl Measurement {
    /// Measures the memory of connections that have been used once.
    pub(super) async fn idle<C: Contender>(&self) -> Result<Sample> {
        // Connect one client first, so that the process's one-time costs are not counted.
        let _warm_up_client = self.connected::<C>().await?;
        let before = Usage::resident_kib();

        let mut clients = Vec::new();
        for _ in 0..self.setup.clients {
            clients.push(self.connected::<C>().await?);
        }
        sleep(self.timing.duration).await;

        let resident_kib = Usage::resident_kib();
        let nodes = self.setup.nodes * self.setup.clients;
        Ok(Sample {
            resident_kib: resident_kib as f64,
            kib_per_node: resident_kib.saturating_sub(before) as f64 / nodes as f64,
            ..Sample::default()
        })
    }

    /// Starts a new set of servers, and returns a client that has called them once.
    async fn connected<C: Contender>(&self) -> Result<Arc<C>> {
        let servers = Servers::start::<C>(&self.setup, &self.environment).await?;
        let client = self.client::<C>(&servers).await?;
        client.call(&self.job()).await.context("the first call failed")?;
        Ok(client)
    }

    /// Measures how long it takes to connect and get a reply from every node, one client at a time.
    pub(super) async fn connects<C: Contender>(&self) -> Result<Sample> {
        let mut servers = Servers::start::<C>(&self.setup, &self.environment).await?;
        let recorder = Recorder::new();
        let job = self.job();

        let mut before = Snapshot::take(&mut servers).await?;
        let mut start = Instant::now();
        let mut warm = false;
        while recorder.done() < MAX_CONNECTS && (!warm || start.elapsed() < self.timing.duration) {
            if !warm && start.elapsed() >= self.timing.warm_up {
                before = Snapshot::take(&mut servers).await?;
                start = Instant::now();
                warm = true;
            }

            let connecting = Instant::now();
            let client = self.client::<C>(&servers).await?;
            client.call(&job).await.context("the first call failed")?;
            if warm {
                recorder.succeeded(0, connecting.elapsed());
            }
            let _ = timeout(PATIENCE, client.close()).await;
        }

        let mut sample = Snapshot::take(&mut servers).await?.since(&before, &self.setup, recorder.done());
        sample.latency = Latency::of(&recorder.latencies());
        Ok(sample)
    }
}
