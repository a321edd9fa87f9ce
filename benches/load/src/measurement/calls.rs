//! Measures throughput and latency by running callers for a fixed duration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::Measurement;
use super::caller::{Caller, Window};
use super::snapshot::{Snapshot, Units};
use crate::contender::Contender;
use crate::pace::Pacer;
use crate::recorder::{Phase, Recorder};
use crate::sample::{Latency, Sample, Second};
use crate::servers::Servers;
use crate::setup::Scenario;
use crate::tail::Tail;
use crate::usage::Usage;

/// How long to wait for the first call, and for calls that are still in flight at the end.
const PATIENCE: Duration = Duration::from_secs(2);

impl Measurement {
    pub(super) async fn calls<C: Contender>(&self) -> Result<Sample> {
        let mut servers = Servers::start::<C>(&self.setup, &self.environment).await?;
        let mut clients = Vec::new();
        for _ in 0..self.setup.clients {
            clients.push(self.client::<C>(&servers).await?);
        }

        if self.setup.scenario == Scenario::Calls {
            self.trial_call(&*clients[0]).await?;
        }

        let recorder = Arc::new(Recorder::new());
        let sample = self.with_callers(&mut servers, &clients, &recorder).await?;

        for client in &clients {
            let _ = timeout(PATIENCE, client.close()).await;
        }
        Ok(sample)
    }

    /// Makes one trial call, so that a setup in which every call fails is reported as an error instead of
    /// being measured.
    async fn trial_call<C: Contender>(&self, client: &C) -> Result<()> {
        let job = self.job();
        let result = timeout(PATIENCE, client.call(&job)).await;
        result
            .unwrap_or_else(|_| Err(anyhow!("timed out after {PATIENCE:?}")))
            .context("the first call failed")
    }

    async fn with_callers<C: Contender>(
        &self,
        servers: &mut Servers,
        clients: &[Arc<C>],
        recorder: &Arc<Recorder>,
    ) -> Result<Sample> {
        let from = Instant::now() + self.timing.warm_up;
        let pacer = self.setup.rate.map(Pacer::start);
        // A spike's extra calls have their own callers and recorder, so they do not count towards the
        // results.
        let spike = self.setup.conditions.spike.map(|rate| (Pacer::start(rate), Arc::new(Recorder::new())));
        let window = Window { from, until: from + self.timing.duration };

        let mut callers = JoinSet::new();
        let jobs = Arc::new(self.jobs());
        for index in 0..self.setup.callers() {
            let client = clients[index % clients.len()].clone();
            if let Some((pacer, recorder)) = &spike {
                let caller =
                    Caller { client: client.clone(), jobs: jobs.clone(), recorder: recorder.clone(), index };
                callers.spawn(caller.run_open_loop(pacer.pace(), window));
            }
            let caller = Caller { client, jobs: jobs.clone(), recorder: recorder.clone(), index };
            match &pacer {
                Some(pacer) => callers.spawn(caller.run_open_loop(pacer.pace(), window)),
                None if self.setup.pipeline > 1 => callers.spawn(caller.run_pipelined(self.setup.pipeline)),
                None => callers.spawn(caller.run_closed_loop()),
            };
        }

        sleep_until(window.from.into()).await;
        if let Some((pacer, _)) = &spike {
            pacer.pace().stop();
        }
        if self.setup.conditions.tail == Some(Tail::HungNode) {
            servers.hang_last_node();
        }

        let before = Snapshot::take(servers).await?;
        let units_before = Units::count(&jobs, servers);
        recorder.enter(Phase::Measure);
        let seconds = self.watch(recorder).await;

        // On a busy machine, a short measurement may end before any call has finished. Wait for at least one
        // call, so that there are results to report.
        let deadline = Instant::now() + PATIENCE;
        while recorder.done() + recorder.errors() == 0 && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }

        let done = recorder.done();
        let after = Snapshot::take(servers).await?;
        let extra_work = Units::count(&jobs, servers).extra_since(units_before);
        recorder.enter(Phase::Stop);
        if let Some(pacer) = &pacer {
            pacer.pace().stop();
        }

        // Abort any calls that hang.
        let _ = timeout(PATIENCE, async { while callers.join_next().await.is_some() {} }).await;
        callers.shutdown().await;

        let mut sample = after.since(&before, &self.setup, done);
        if let Some(pacer) = &pacer {
            for intended in pacer.pace().missed(window.until) {
                recorder.latency(0, intended.elapsed());
                sample.missed += 1;
            }
        }
        if let Some(last) = recorder.last_degraded().filter(|_| spike.is_some()) {
            sample.recovery_s = last.saturating_duration_since(window.from).as_secs_f64();
        }

        sample.errors = recorder.errors();
        sample.error = recorder.first_error();
        sample.latency = Latency::of(&recorder.latencies());
        sample.success_p50 = recorder.paced_success_median().map_or(0.0, |median| median.as_secs_f64() * 1e6);
        sample.extra_work = if self.setup.conditions.tail.is_some() { extra_work } else { 0.0 };
        sample.seconds = seconds;
        Ok(sample)
    }

    /// Waits for the duration of the measurement. In the black-hole scenario, also samples calls and memory
    /// once per second.
    async fn watch(&self, recorder: &Recorder) -> Vec<Second> {
        let mut seconds = Vec::new();
        if self.setup.scenario != Scenario::BlackHole {
            sleep(self.timing.duration).await;
            return seconds;
        }

        let start = Instant::now();
        let mut before = 0;
        while start.elapsed() < self.timing.duration {
            sleep(Duration::from_secs(1).min(self.timing.duration)).await;
            let done = recorder.done();
            seconds.push(Second { calls: done - before, resident_kib: Usage::resident_kib() });
            before = done;
        }
        seconds
    }
}
