//! A load generator that measures the throughput and latency of key-value stores.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use clap::value_parser;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, interval_at, sleep_until};

use crate::options::run_length;
use crate::output::{Exit, is_result_lost, notice, result};

/// The prefix of every key that a benchmark writes. Its random digits keep it apart from the keys of any
/// application. It is fixed, so that repeated runs do not fill the store, and can read what earlier runs
/// wrote.
pub const KEY_PREFIX: &str = "bench.5d1f7c9e/";

const SECOND: Duration = Duration::from_secs(1);
/// Spreads consecutive counters evenly over all 64-bit numbers (Fibonacci hashing).
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
/// The distance between the callers' initial counters, so that they start on different keys.
const CALLER_STRIDE: u64 = 7_919;

/// The latencies of each kind of call, in microseconds, and the number of failures.
#[derive(Default)]
struct Stats {
    times: BTreeMap<&'static str, Vec<u32>>,
    failed: u64,
    last_error: Option<String>,
}

/// Options for a benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Load {
    /// The duration of the benchmark.
    #[arg(long, value_parser = run_length, default_value = "10s")]
    duration: Duration,
    /// The number of concurrent calls.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Start this many calls per second, even if earlier ones have not finished. Overrides --clients.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// The percentage of reads.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u8).range(0..=100))]
    reads: u8,
    /// The size of each value in bytes.
    #[arg(long, default_value_t = 128)]
    size: usize,
    /// The number of distinct keys.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    keys: u32,
}

impl Load {
    /// Reads and writes evenly distributed keys from concurrent tasks. Every run uses the same keys, under
    /// [`KEY_PREFIX`]. Prints the number of successful calls to stderr each second, and finally the rate and
    /// latency of reads and writes to stdout.
    ///
    /// Returns the program's exit code, which indicates failure if any call failed or the results could not
    /// be written.
    pub async fn run<G, P, E>(
        &self,
        get: impl Fn(String) -> G + Clone + Send + 'static,
        put: impl Fn(String, Bytes) -> P + Clone + Send + 'static,
    ) -> ExitCode
    where
        G: Future<Output = Result<(), E>> + Send,
        P: Future<Output = Result<(), E>> + Send,
        E: Display,
    {
        let Self { duration, clients, rate, reads, size, keys } = *self;
        let value = Bytes::from(vec![b'x'; size]);
        let start = Instant::now();
        let succeeded = Arc::new(AtomicU64::new(0));

        // With a fixed rate, each caller makes a single call, and its latency is measured from when it was
        // due.
        let caller = |mut count: u64, mut call_start: Instant| {
            let get = get.clone();
            let put = put.clone();
            let value = value.clone();
            let succeeded = succeeded.clone();
            async move {
                let mut stats = Stats::default();
                loop {
                    count += 1;
                    let hash = count.wrapping_mul(HASH_MULTIPLIER);
                    let key = format!("{KEY_PREFIX}{}", (hash >> 32) % u64::from(keys));
                    let (kind, outcome) = if hash % 100 < u64::from(reads) {
                        ("reads", get(key).await)
                    } else {
                        ("writes", put(key, value.clone()).await)
                    };

                    succeeded.fetch_add(outcome.is_ok().into(), Relaxed);
                    match outcome {
                        Ok(()) => stats.times.entry(kind).or_default().push(micros_since(call_start)),
                        Err(error) => {
                            stats.failed += 1;
                            stats.last_error = Some(format!("{error:#}"));
                        }
                    }

                    call_start = Instant::now();
                    if rate.is_some() || call_start - start >= duration {
                        return stats;
                    }
                }
            }
        };

        // Returns the delay from the start of the benchmark until this caller should start, or `None` if no
        // more callers are needed.
        let due = |caller: u64| match rate {
            Some(rate) => Some(Duration::from_secs(caller) / rate).filter(|after| *after < duration),
            None => (caller < clients.into()).then_some(Duration::ZERO),
        };

        let mut running = JoinSet::new();
        let mut spawned = 0;
        let mut totals = Stats::default();
        let mut reported = 0;
        let mut progress = interval_at(start + SECOND, SECOND);
        while due(spawned).is_some() || !running.is_empty() {
            tokio::select! {
                biased;
                _ = progress.tick() => {
                    let count = succeeded.load(Relaxed);
                    notice(&format!("{:>3.0} s  {:>8} calls/s", start.elapsed().as_secs_f64(), count - reported));
                    reported = count;
                }
                Some(joined) = running.join_next(), if due(spawned).is_none() => totals.add(joined),
                () = sleep_until(start + due(spawned).unwrap_or_default()), if due(spawned).is_some() => {
                    // Collect finished callers in bulk. Waking up for each one would take CPU time away from
                    // the nodes being measured.
                    while let Some(joined) = running.try_join_next() {
                        totals.add(joined);
                    }

                    let now = start.elapsed();
                    while let Some(after) = due(spawned).filter(|after| *after <= now) {
                        running.spawn(caller(spawned * CALLER_STRIDE, start + after));
                        spawned += 1;
                    }
                }
            }
        }

        totals.print(start.elapsed())
    }
}

fn micros_since(start: Instant) -> u32 {
    u32::try_from(start.elapsed().as_micros()).unwrap_or(u32::MAX)
}

impl Stats {
    /// Merges in the results of a finished caller.
    fn add(&mut self, joined: Result<Self, JoinError>) {
        let other = match joined {
            Ok(other) => other,
            Err(error) => return notice(&format!("a client task failed: {error}")),
        };

        for (kind, times) in other.times {
            self.times.entry(kind).or_default().extend(times);
        }
        self.failed += other.failed;
        self.last_error = other.last_error.or(self.last_error.take());
    }

    fn print(self, duration: Duration) -> ExitCode {
        let lines = self.times.into_iter().map(|(kind, mut times)| {
            times.sort_unstable();
            // Percentiles are given in thousandths, to avoid rounding errors.
            let at = |part: usize| f64::from(times[(times.len() - 1) * part / 1000]) / 1e3;
            let rate = f64::from(u32::try_from(times.len()).unwrap_or(u32::MAX)) / duration.as_secs_f64();
            format!(
                "{kind:<6}  {rate:>8.0}/s  p50 {:.2} ms  p90 {:.2} ms  p99 {:.2} ms  p99.9 {:.2} ms  max {:.2} ms",
                at(500),
                at(900),
                at(990),
                at(999),
                at(1000)
            )
        });
        let lines: Vec<_> = lines.chain([format!("failed  {}", self.failed)]).collect();

        result(&lines.join("\n"));
        if let Some(error) = self.last_error {
            notice(&format!("last error: {error}"));
        }

        let exit = if self.failed == 0 && !is_result_lost() { Exit::Success } else { Exit::Failure };
        exit.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fixed_rate_calls_do_not_wait_for_earlier_calls() {
        for (rate, expected) in [(None, 2 * 3), (Some(50), 50 * 3)] {
            let load = Load { duration: 3 * SECOND, clients: 2, rate, reads: 50, size: 1, keys: 1 };
            let start = Instant::now();
            let calls = Arc::new(AtomicU64::new(0));
            let counted = calls.clone();
            let call = move |_| {
                counted.fetch_add(1, Relaxed);
                async {
                    tokio::time::sleep(SECOND).await;
                    Ok::<_, String>(())
                }
            };

            assert_eq!(load.run(call.clone(), move |key, _| call(key)).await, ExitCode::SUCCESS);

            assert_eq!(calls.load(Relaxed), expected);
            assert_eq!(start.elapsed().as_secs(), 3);
        }
    }
}
