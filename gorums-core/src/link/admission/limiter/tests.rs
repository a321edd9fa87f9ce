//! Many seeded loads against a model of one node: workers behind one queue, which never skip a request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use super::*;

const TIMEOUT: f64 = 5.0;

/// A client that calls at random times: from each second on, at a rate.
type Rates = Vec<(f64, f64)>;

/// The client, the start, and the latency of each call; `None` if it was refused.
struct Calls(Vec<(usize, f64, Option<f64>)>);

impl Calls {
    fn of(seed: u64, workers: usize, cost: &Range<f64>, clients: &[Rates]) -> Self {
        Self::joining(seed, &vec![0.0; workers], cost, clients)
    }

    /// With workers that begin at these seconds.
    fn joining(seed: u64, workers: &[f64], cost: &Range<f64>, clients: &[Rates]) -> Self {
        let (mut rng, zero) = (fastrand::Rng::with_seed(seed), Instant::now());
        let at = |seconds| zero + Duration::from_secs_f64(seconds);
        let mut calls = Vec::new();
        for (client, rates) in clients.iter().enumerate() {
            for (&(mut time, rate), &(until, _)) in rates.iter().zip(&rates[1..]) {
                let times = std::iter::repeat_with(|| {
                    time -= (1.0 - rng.f64()).ln() / rate;
                    time
                });
                calls.extend(times.take_while(|time| *time < until).map(|time| (client, time, None)));
            }
        }
        calls.sort_by(|first, second| first.1.total_cmp(&second.1));
        let mut limiters: Vec<_> = clients.iter().map(|_| Limiter::default()).collect();
        let mut free: BinaryHeap<_> = workers.iter().map(|begin| Reverse(at(*begin))).collect();
        let mut ends = BTreeMap::<_, (usize, Option<Start>, Instant)>::new();
        for (number, (client, time, latency)) in calls.iter_mut().enumerate() {
            let (now, deadline) = (at(*time), at(*time + TIMEOUT));
            while let Some(ended) = ends.first_entry().filter(|entry| *entry.key() <= (now, number)) {
                let ((end, _), (client, start, deadline)) = ended.remove_entry();
                limiters[client].leave(start.as_ref(), Some(end), deadline);
            }
            let start = limiters[*client].enter(now, deadline);
            let mut end = at(*time + TIMEOUT / 50.0);
            if start.is_some() {
                end = free.pop().unwrap().0.max(now)
                    + Duration::from_secs_f64(cost.start + rng.f64() * (cost.end - cost.start));
                free.push(Reverse(end));
                *latency = Some((end - now).as_secs_f64());
            }
            ends.insert((end.min(deadline), number), (*client, start, deadline));
        }
        Self(calls)
    }

    /// The calls a second that started in this time and succeeded: of all clients, and of the one with the fewest.
    fn useful(&self, seconds: Range<f64>) -> (f64, f64) {
        let mut rates = BTreeMap::new();
        for (client, _, latency) in self.0.iter().filter(|call| seconds.contains(&call.1)) {
            *rates.entry(client).or_insert(0.0) +=
                f64::from(latency.is_some_and(|latency| latency < TIMEOUT)) / (seconds.end - seconds.start);
        }
        (rates.values().sum(), rates.into_values().fold(f64::MAX, f64::min))
    }

    /// The highest latency from this second on; infinite if a call was refused.
    fn worst(&self, from: f64) -> f64 {
        self.0
            .iter()
            .filter(|call| call.1 >= from)
            .map(|call| call.2.unwrap_or(f64::INFINITY))
            .fold(0.0, f64::max)
    }
}

/// Checks each case with some seeds, and reports all that fail.
fn check<C: std::fmt::Debug>(cases: impl IntoIterator<Item = C>, run: impl Fn(u64, &C) -> (bool, [f64; 3])) {
    let seeds = std::env::var("GORUMS_LOADS").map_or(2, |seeds| seeds.parse().unwrap());
    let mut failed = Vec::new();
    for case in cases {
        let bad = (0..seeds).map(|seed| (seed, run(seed, &case))).filter(|(_, (holds, _))| !holds);
        failed.extend(bad.map(|(seed, (_, figures))| format!("{case:?}, seed {seed}: {figures:.2?}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn clients_share_the_capacity_and_recover_within_a_deadline() {
    let cases =
        [1, 8, 100].into_iter().flat_map(|clients: u8| [1.1, 1.3, 3.0, 10.0].map(|load| (clients, load)));
    check(cases, |seed, &(clients, load)| {
        let share = 200.0 / f64::from(clients);
        let rates = vec![(0.0, load * share), (100.0, share / 2.0), (110.0, 0.0)];
        let calls = Calls::of(seed, 4, &(0.01..0.03), &vec![rates; clients.into()]);
        let ((all, least), after) = (calls.useful(40.0..100.0), calls.worst(100.0 + TIMEOUT));
        (all >= 180.0 && least >= share / 2.0 && after < 0.15, [all, least / share, after])
    });
}

#[test]
fn a_client_that_has_never_seen_the_node_idle_takes_only_its_share() {
    check([(1_u8, 400.0), (1, 2_000.0), (7, 75.0)], |seed, &(others, rate)| {
        let mut clients = vec![vec![(0.0, rate), (120.0, 0.0)]; others.into()];
        clients.push(vec![(25.0, rate), (120.0, 0.0)]);
        let (all, least) = Calls::of(seed, 4, &(0.01..0.03), &clients).useful(70.0..120.0);
        (all >= 180.0 && least >= 100.0 / f64::from(others + 1), [all, least, 0.0])
    });
}

#[test]
fn handlers_that_take_much_of_the_deadline_stay_busy() {
    check(
        [(200, 1.0..1.0), (300, 1.5..1.5), (400, 1.0..3.0), (300, 0.0..3.0), (600, 3.0..3.0)],
        |seed, (workers, cost)| {
            // With every other seed, the client has never seen the handlers without a queue.
            let first = if seed % 2 == 0 { 100.0 } else { 400.0 };
            let calls = Calls::of(
                seed,
                *workers,
                cost,
                &[vec![(0.0, first), (10.0, 400.0), (100.0, 100.0), (130.0, 0.0)]],
            );
            let (all, after) = (calls.useful(50.0..100.0).0, calls.worst(110.0));
            (all >= 180.0 && after < TIMEOUT, [all, after, 0.0])
        },
    );
}

#[test]
fn without_a_queue_nothing_is_refused() {
    check([0.0..0.01, 0.0..1.0, 0.0..4.5, 1.0..3.0, 4.0..4.9, 0.0..8.0], |seed, cost| {
        let rates = [1.0, 300.0, 3.0, 30.0, 300.0, 10.0, 1_000.0, 0.0];
        let calls = Calls::of(seed, 10_000, cost, &[(0..).step_by(20).map(f64::from).zip(rates).collect()]);
        let refused: f64 = calls.0.iter().map(|call| f64::from(call.2.is_none())).sum();
        // Where a third of the 33,000 calls expire anyway, chance looks like a queue for a moment.
        let allowed = if cost.end > TIMEOUT { 33.0 } else { 0.0 };
        (refused <= allowed, [refused, allowed, 0.0])
    });
}

/// In the slow start of TCP, the window grows by a factor with each round trip.
#[test]
fn a_link_that_is_still_speeding_up_is_no_overload() {
    check([(0.15, 2.0), (0.15, 1.5), (0.3, 2.0), (0.08, 1.5)], |seed, &(round_trip, factor)| {
        let window: Vec<_> = (1..=270).map(|calls| f64::from(calls).log(factor) * round_trip).collect();
        let rates = vec![(0.0, 0.8 * 270.0 / round_trip), (15.0, 0.0)];
        let worst = Calls::joining(seed, &window, &(round_trip..round_trip), &[rates]).worst(0.0);
        (worst < TIMEOUT, [worst, 0.0, 0.0])
    });
}
