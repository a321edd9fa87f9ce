//! Checks G5: a node's `missed` counter counts exactly the successful or uncancellable writes that the node
//! lacks, so that applications know when to repair the node.
//!
//! `missed` is a single number per node, so the oracle has to match each increment to a request. The node's
//! history determines whether a request must, may or must not be counted, and in which time window. Every
//! request that must be counted needs its own increment within that window, and every increment needs its own
//! request.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::RangeInclusive;
use std::time::Duration;

use gorums::testing::catalog::CallKind;
use gorums::testing::sim;

use super::termination::{SLACK, has_attempts};
use super::{COUNTED_WRONGLY, Case, NOT_COUNTED};
use crate::plan::ENVELOPE;
use crate::plan::call::{Shape, Then};
use crate::record::{CallResult, Miss, NodeResult, Record};
use crate::verdict::Verdict;
use crate::{MS, SECOND};

/// A node that has not replied this long after the deadline has missed the request.
const GRACE: Duration = Duration::from_secs(2);
/// The maximum time for a reply to reach its caller when there are no faults or throttling.
const REPLY_LATENCY: Duration = Duration::from_millis(500);

pub fn judge(cases: &[Case<'_>], record: &Record, verdict: &mut Verdict) {
    for (&(client, node), counter) in record.missed.iter().filter(|(_, counter)| counter.is_final) {
        let own_cases = cases.iter().filter(|case| case.call.client == client && case.call.may_reach(node));
        let mut misses: Vec<_> = own_cases.filter_map(|case| miss(case, node, record)).collect();
        misses.extend(counter.probe_miss.clone());
        misses.sort_by_key(|miss| *miss.time.start());

        let certain: Vec<_> = misses.iter().filter(|miss| miss.is_certain).cloned().collect();
        sim::count("a request had to be counted as missed", certain.len() as u64);
        sim::count("a request could be counted as missed", (misses.len() - certain.len()) as u64);

        let subject =
            format!("`missed` of node {node} at client{client}, which ends at {}", counter.rises.len());
        if let (Some(miss), _) = pair(&certain, &counter.rises) {
            verdict.add(NOT_COUNTED, format_args!("{subject}, has not risen for {miss:?}"));
        }
        if let (_, Some(rise)) = pair(&misses, &counter.rises) {
            verdict.add(COUNTED_WRONGLY, format_args!("{subject}, has risen for no request during {rise:?}"));
        }
    }
}

/// Matches as many misses to increments as possible, and returns the first unmatched miss and increment. Both
/// inputs must be sorted by start time.
///
/// Each increment is matched to the miss whose window closes first, which is optimal (Glover, 1967).
fn pair<'a>(
    misses: &'a [Miss],
    rises: &'a [RangeInclusive<Duration>],
) -> (Option<&'a Miss>, Option<&'a RangeInclusive<Duration>>) {
    let mut upcoming = misses.iter().enumerate().peekable();
    let mut open = BinaryHeap::new();
    let mut lone_miss = None;
    let mut lone_rise = None;

    for rise in rises {
        while let Some((index, miss)) = upcoming.next_if(|(_, miss)| miss.time.start() <= rise.end()) {
            open.push(Reverse((miss.time.end(), index)));
        }
        loop {
            match open.pop() {
                Some(Reverse((end, index))) if end < rise.start() => lone_miss = lone_miss.or(Some(index)),
                Some(_) => break,
                None => break lone_rise = lone_rise.or(Some(rise)),
            }
        }
    }

    let lone_miss = lone_miss.or(open.peek().map(|Reverse((_, index))| *index));
    (lone_miss.map(|index| &misses[index]).or(upcoming.next().map(|(_, miss)| miss)), lone_rise)
}

/// Returns the potential miss for this call's request to `node`, or `None` if the request must not be
/// counted.
fn miss(case: &Case<'_>, node: u32, record: &Record) -> Option<Miss> {
    let has_succeeded = matches!(case.observed.result, Some((_, CallResult::Succeeded)));
    let (is_certain, until) = if case.call.is_one_way() {
        // A one-way message counts as delivered once its handler starts, because the handler cannot report a
        // failure.
        if case.runs_at(node).next().is_some() {
            return None;
        }

        let is_certain = has_succeeded && has_kept_stream(case, node, record);
        sim::count("a multicast was missed", (is_certain && case.call.kind == CallKind::Multicast).into());
        (is_certain, Duration::MAX)
    } else {
        let is_write =
            matches!(case.call.kind, CallKind::QuorumCall | CallKind::QuorumUpload | CallKind::Each);
        // The caller may have dropped the call after it reached its quorum, while it was waiting for
        // stragglers or for queue space.
        let can_have_succeeded = has_succeeded || case.observed.result.is_none();
        if case.call.is_uncancellable {
            let is_certain = lacks_two_way(case, node)?;
            return Some(Miss {
                call: Some(case.number),
                is_certain,
                time: case.started.time..=counted_by(case, node),
            });
        }
        if !is_write || case.call.is_staged() || !can_have_succeeded {
            return None;
        }

        let is_detached = matches!(case.call.shape, Shape::Replies { then: Then::Detach, .. });
        let has_succeeded = has_succeeded || is_detached && !case.observed.was_dropped && ended_in_time(case);
        // A correctable call is cancelled when it is dropped.
        let stays = !matches!(case.call.shape, Shape::Correctable { .. });
        (lacks_two_way(case, node)? && has_succeeded && stays, counted_by(case, node))
    };

    Some(Miss { call: Some(case.number), is_certain, time: case.started.time..=until })
}

fn ended_in_time(case: &Case<'_>) -> bool {
    case.observed.ended.is_some_and(|ended| ended.time + SLACK < deadline(case))
}

/// Returns `Some(true)` if the node definitely missed a two-way request, `None` if it definitely confirmed
/// the request, and `Some(false)` if its reply may have been late or lost.
fn lacks_two_way(case: &Case<'_>, node: u32) -> Option<bool> {
    if matches!(case.observed.nodes.get(&node), Some(NodeResult::Replied)) {
        return None;
    }
    let Some(completed) = case.runs_at(node).find_map(|run| run.completed) else { return Some(true) };

    let swarm = &case.plan.swarm;
    let is_confirmed = case.plan.is_prompt()
        && completed.time + REPLY_LATENCY < deadline(case)
        && case.call.handler.reply_size + ENVELOPE < swarm.limits.message()
        && !has_attempts(case)
        && !case.observed.nodes.contains_key(&node)
        && !case.observed.was_dropped;
    (!is_confirmed).then_some(false)
}

/// Returns whether the message was sent on a stream that never broke. Otherwise, it may have been lost along
/// with the connection.
fn has_kept_stream(case: &Case<'_>, node: u32, record: &Record) -> bool {
    let Some(last) = record.last_streams.get(&(case.call.client, case.call.options.order_key, node)) else {
        return false;
    };
    let mut earlier = record.runs.iter().take_while(|run| run.started < case.started);
    last.1 == 1 || earlier.any(|run| run.stream == *last)
}

/// Returns the latest time at which a miss can be counted.
fn counted_by(case: &Case<'_>, node: u32) -> Duration {
    let has_answered =
        matches!(case.observed.nodes.get(&node), Some(NodeResult::Failed(error)) if error.status().is_some());
    let ended = case.observed.ended.map_or(Duration::MAX, |ended| ended.time);
    let waits_until = if has_answered { ended } else { deadline(case).saturating_add(GRACE).max(ended) };
    // A queue may take a while to notice that one of its requests has expired.
    waits_until.saturating_add(if has_answered { MS } else { SECOND })
}

pub fn deadline(case: &Case<'_>) -> Duration {
    case.call.timeout().map_or(Duration::MAX, |timeout| case.started.time + timeout)
}

#[test]
fn each_increment_matches_at_most_one_miss() {
    let miss = |call, from: u32, until: u32| Miss {
        call: Some(call),
        is_certain: true,
        time: from * SECOND..=until * SECOND,
    };
    let misses = [miss(0, 0, 9), miss(1, 1, 2)];
    let at = |seconds: [u32; 2]| seconds.map(|second| second * SECOND..=second * SECOND);

    assert!(matches!(pair(&misses, &at([1, 5])), (None, None)));

    let late = at([4, 5]);
    let (lone_miss, lone_rise) = pair(&misses, &late);
    assert_eq!(lone_miss.unwrap().call, Some(1));
    assert_eq!(lone_rise, Some(&late[1]));
}
