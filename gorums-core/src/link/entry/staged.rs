//! Calls that are not offered to all of their targets at once.

use tokio::time::Instant;
use tonic::Code;

use super::{Effect, Entry, Progress};
use crate::error::{Fault, NodeErrorKind};

/// When a call started.
#[derive(Clone, Debug)]
pub(crate) struct Started {
    pub(super) at: Instant,
    /// The ordinals of the nodes that were asked later, and when that was done last.
    later: Vec<(u32, Instant)>,
    is_staged: bool,
    /// The replies count for the latencies of their nodes.
    pub(super) is_timed: bool,
}

impl Started {
    #[inline]
    pub(super) fn at(at: Instant) -> Self {
        Self { at, later: Vec::new(), is_staged: false, is_timed: true }
    }

    /// When the node with this ordinal was asked.
    #[inline]
    pub(crate) fn of(&self, ordinal: u32) -> Instant {
        let later = self.later.iter().find(|(later, _)| *later == ordinal);
        later.map_or(self.at, |&(_, at)| at)
    }
}

impl Entry {
    /// Makes the call a staged one, which holds its request back from these targets until it is
    /// [offered](Self::offered) to them.
    pub(crate) fn hold(&mut self, targets: &[usize]) {
        self.started.is_staged = true;
        for &target in targets {
            self.progress[target] = Progress::Held;
        }
    }

    /// The request is about to be offered to a target from which it was held back. False if it was not.
    pub(crate) fn offered(&mut self, target: usize, now: Instant) -> bool {
        let held = self.progress(target) == Progress::Held;
        let ordinal = self.target(target).map(|node| node.ordinal);
        if let (true, Some(ordinal)) = (held, ordinal) {
            self.progress[target] = Progress::Queued;
            self.missed.retain(|missed| *missed != target);
            let later = &mut self.started.later;
            match later.iter_mut().find(|(asked, _)| *asked == ordinal) {
                Some((_, at)) => *at = now,
                None => later.push((ordinal, now)),
            }
        }
        held
    }

    /// Undoes the failure of a target, so that it can be asked again: the request is held back until it is
    /// [offered](Self::offered) again. `may_have_run` says whether the failed request may have taken effect.
    pub(crate) fn reopen(&mut self, target: usize, may_have_run: bool) {
        if self.progress(target) == Progress::Settled {
            self.progress[target] = Progress::Held;
            self.open += 1;
            if may_have_run {
                self.doubt(target);
            }
        }
    }

    /// Gives up the current attempt at a target. The effect is taken if its request was sent, and has to be cancelled.
    pub(crate) fn time_out(&mut self, target: usize) -> Effect {
        let sent = matches!(self.progress(target), Progress::Sent(_));
        if sent && !self.cancelled.contains(&target) {
            self.cancelled.push(target);
        }
        let fault = Fault { sent, ..Fault::unsent(NodeErrorKind::DeadlineExceeded, None) };
        Effect { taken: sent, ..self.fail(target, fault) }
    }

    /// Whether a failure may be the echo of an attempt that was given up. All attempts have the same id.
    #[cold]
    pub(super) fn is_echo(&self, target: usize, fault: &Fault) -> bool {
        self.cancelled.contains(&target)
            && matches!(&fault.kind, NodeErrorKind::Status(status) if status.code() == Code::Cancelled)
    }

    /// When a call that ends had started, if its replies tell of the latency: those of a streaming call do not.
    #[inline]
    pub(crate) fn take_started(&mut self) -> Option<Started> {
        let started = Started { later: std::mem::take(&mut self.started.later), ..self.started };
        started.is_timed.then_some(started)
    }

    /// Leaves the call out of the latencies, unless it is staged: stages are chosen by them.
    pub(crate) fn skip_timing(&mut self) {
        self.started.is_timed &= self.started.is_staged;
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.started.is_staged
    }

    /// Called when nobody waits for the call any longer. If a staged call had to ask more nodes, the nodes that have
    /// not answered yet are at least as slow as the time so far. Without this, a node that hangs would keep its old,
    /// low latency.
    pub(crate) fn measure_unanswered(&self, now: Instant) {
        if self.started.later.is_empty() {
            return;
        }
        for (target, node) in self.targets().iter().enumerate() {
            if self.owes(target) {
                node.endpoint.counters.took_at_least(now - self.started.of(node.ordinal));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::codec::payload::Payload;

    use super::*;
    use crate::link::entry::{Incoming, Mode};
    use crate::link::members::Targets;
    use crate::link::node::Node;

    const MS: Duration = Duration::from_millis(1);

    /// A call to three nodes, of which the last two are asked later.
    fn staged(start: Instant) -> Entry {
        let mut entry = Entry::vacant();
        entry.begin(Targets::Many(Node::detached(3).members().clone()).roster(), Mode::Each, start);
        entry.hold(&[1, 2]);
        entry
    }

    fn owed(entry: &Entry) -> [bool; 3] {
        [0, 1, 2].map(|target| entry.owes(target))
    }

    fn latencies(entry: &Entry) -> [Option<Duration>; 3] {
        [0, 1, 2].map(|target| entry.target(target).unwrap().endpoint.counters.latency())
    }

    #[test]
    fn a_node_owes_nothing_before_it_is_asked() {
        let start = Instant::now();
        let mut entry = staged(start);
        assert_eq!(owed(&entry), [true, false, false]);
        let fault = Fault::unsent(NodeErrorKind::Closed, None);
        assert!(!entry.fail(1, fault).taken && !entry.sent(1, 1).taken);
        assert!(entry.offered(1, start) && !entry.offered(1, start) && !entry.offered(0, start));
        assert_eq!(owed(&entry), [true, true, false]);
        let _ = entry.clear();
        assert_eq!(owed(&entry), [false; 3]);
    }

    #[test]
    fn the_latency_of_a_node_starts_when_it_is_asked() {
        let start = Instant::now();
        let mut entry = staged(start);
        assert!(entry.sent(0, 1).taken && entry.offered(1, start + 40 * MS) && entry.sent(1, 1).taken);
        for target in [0, 1] {
            assert!(entry.deliver(target, Incoming::Reply(Payload::default()), start + 50 * MS).taken);
        }
        assert_eq!(latencies(&entry), [Some(50 * MS), Some(10 * MS), None]);
    }

    #[test]
    fn a_node_that_was_too_slow_is_measured_by_how_long_it_was_waited_for() {
        let start = Instant::now();
        let mut entry = staged(start);
        entry.measure_unanswered(start + 50 * MS);
        assert_eq!(latencies(&entry), [None; 3], "nobody was asked in its stead");
        assert!(entry.offered(1, start + 40 * MS));
        entry.target(1).unwrap().endpoint.counters.replied_after(20 * MS);
        entry.measure_unanswered(start + 50 * MS);
        assert_eq!(latencies(&entry), [Some(50 * MS), Some(20 * MS), None], "20 ms may still be right");
    }
}
