use super::*;
use crate::call_type::CallType;
use crate::conditions::Conditions;
use crate::host::Host;
use crate::setup::FullQueue;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use tokio::net::TcpListener;
use tokio::time::sleep_until;

/// A server that answers after a millisecond, but stalls at one time for a while.
struct Stalling {
    from: Instant,
    until: Instant,
}

const WARM_UP: Duration = Duration::from_millis(50);
const STALL: Duration = Duration::from_millis(250);
const CALLERS: usize = 4;

impl Contender for Stalling {
    async fn serve(_: TcpListener, _: Arc<Host>) -> Result<()> {
        Ok(())
    }

    async fn connect(connect: &Connect) -> Result<Self> {
        let from = Instant::now() + 2 * WARM_UP;
        // No bound on the queue stands for a stall that does not end.
        let until = from + if connect.raw_tcp_queue == FullQueue::Grow { 1_000 * STALL } else { STALL };
        Ok(Self { from, until })
    }

    async fn call(&self, _: &Job) -> Result<()> {
        sleep_until((Instant::now() + Duration::from_millis(1)).into()).await;
        if (self.from..self.until).contains(&Instant::now()) {
            sleep_until(self.until.into()).await;
        }
        Ok(())
    }
}

/// The same server, whose stall is timed from the first call after the trial call, however long the setup takes.
#[derive(Default)]
struct StallingAfterSetup {
    was_tried: AtomicBool,
    server: OnceLock<Stalling>,
}

impl Contender for StallingAfterSetup {
    async fn serve(_: TcpListener, _: Arc<Host>) -> Result<()> {
        Ok(())
    }

    async fn connect(_: &Connect) -> Result<Self> {
        Ok(Self::default())
    }

    async fn call(&self, job: &Job) -> Result<()> {
        if !self.was_tried.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let from = Instant::now() + 2 * WARM_UP;
        self.server.get_or_init(|| Stalling { from, until: from + STALL }).call(job).await
    }
}

fn measurement(rate: Option<u64>) -> Measurement {
    let setup = Setup {
        scenario: Scenario::Calls,
        contender: Kind::Gorums,
        call: CallType::QuorumMajority,
        nodes: 1,
        needed: 1,
        request_bytes: 0,
        reply_bytes: 0,
        in_flight: CALLERS,
        pipeline: 1,
        clients: 1,
        rate,
        updates: 1,
        workers: 1,
        local_node: false,
        conditions: Conditions::default(),
    };
    let timing = Timing { warm_up: WARM_UP, duration: 2 * STALL };
    Measurement { setup, timing, environment: Environment::default() }
}

const SHOWS: f64 = 100_000.0;

/// Half of the calls are meant to start while the server stalls, and each of them shows how long it had to wait.
#[test]
fn a_stall_shows_in_the_latencies_of_calls_at_a_rate() {
    let sample = measurement(Some(1_000)).run_as::<StallingAfterSetup>().unwrap();
    assert!(sample.latency.p90 >= SHOWS, "{:?}", sample.latency);
    assert!(sample.latency.max >= 200_000.0, "{:?}", sample.latency);
    assert_eq!(sample.errors, 0);
}

/// The same stall hits only one call of each caller: this is what hides it.
#[test]
fn a_stall_is_hidden_where_callers_wait_for_it() {
    let sample = measurement(None).run_as::<Stalling>().unwrap();
    assert!(sample.latency.p90 < SHOWS, "{:?}", sample.latency);
    assert!(sample.latency.max >= SHOWS, "{:?}", sample.latency);
}

#[test]
fn calls_that_could_not_even_start_are_not_forgotten() {
    let mut measurement = measurement(Some(1_000));
    measurement.environment.raw_tcp_queue = FullQueue::Grow;
    let sample = measurement.run_as::<Stalling>().unwrap();
    // The stall begins a tenth into the time, and lasts.
    assert!(sample.missed >= 300, "{}", sample.missed);
    assert!(sample.latency.p50 >= SHOWS, "{:?}", sample.latency);
    assert!(sample.calls < 200, "{}", sample.calls);
}

#[test]
fn recovery_from_a_spike_lasts_until_the_last_slow_call() {
    let mut measurement = measurement(Some(100));
    measurement.setup.in_flight = 100;
    assert!(measurement.run_as::<Stalling>().unwrap().recovery_s <= 0.0, "there was no spike");
    measurement.setup.conditions.spike = Some(10_000);
    let sample = measurement.run_as::<StallingAfterSetup>().unwrap();
    // The stall ends 300 ms after the spike, so the calls of the first 200 ms are slow.
    assert!(sample.recovery_s >= 0.1, "{}", sample.recovery_s);
    assert!(sample.calls <= 60, "the extra calls were counted: {}", sample.calls);
}
