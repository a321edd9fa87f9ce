//! Opens the policy's holds, and releases them.
//!
//! Most holds end on an event rather than after a fixed time, so they fit the protocol's own timeouts.

use std::time::Duration;

use super::{Hosts, Policy};
use crate::testing::sim::explore::observer::Call;
use crate::testing::sim::explore::plan::{Direction, Effect, Hold, Milestone};
use crate::testing::sim::nemesis::FaultKind;
use crate::testing::sim::trace::HostId;

/// A hold that has not ended yet.
pub(super) struct OpenHold {
    number: usize,
    pub(super) hold: Hold,
    pub(super) until: Until,
    pub(super) expires: Duration,
}

/// The event that ends a hold, unless it expires first.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Until {
    /// The caller gets another bare majority. This is the only kind of hold that is not a setback.
    NextMajority,
    Expiry,
    /// Other operations have succeeded, so the held requests are outdated when they arrive.
    Overtaken {
        left: u32,
        needs_writes: bool,
    },
    /// The caller's operation ends. With `is_alone`, no other operation starts meanwhile.
    Abandoned {
        is_alone: bool,
    },
    /// Other callers' requests have reached the server. The held request arrives just behind the last one.
    Rival {
        left: u32,
    },
    /// The caller crashes.
    Crash,
}

impl Policy<'_> {
    /// Returns the peers whose link to `host` the nemesis may block.
    pub(super) fn blockable(&self, host: HostId, peers: &Hosts) -> Hosts {
        let allows = |kind, peer| self.context.permissions.allows_link(kind, host, peer);
        let is_blockable = |peer: &HostId| allows(FaultKind::Hold, *peer) || allows(FaultKind::Cut, *peer);
        peers.iter().copied().filter(|peer| *peer != host && is_blockable(peer)).collect()
    }

    /// Returns a hold on [blockable](Self::blockable) links, or `None` if there are no `peers`. `loss` only
    /// applies if the nemesis may both hold and cut links.
    pub(super) fn draw_hold(
        &mut self,
        host: HostId,
        peers: &Hosts,
        direction: Direction,
        loss: f64,
    ) -> Option<Hold> {
        let peer = *peers.first()?;
        let allows = |kind| self.context.permissions.allows_link(kind, host, peer);
        let is_lost = allows(FaultKind::Cut) && (!allows(FaultKind::Hold) || self.dice.chance(loss));
        Some(Hold { host, peers: peers.clone(), direction, is_lost })
    }

    pub(super) fn open(&mut self, hold: Option<Hold>, until: Until, limit: Duration) {
        let Some(hold) = hold else { return };
        let limit = limit.min(self.context.permissions.longest());
        let number = self.begin(Effect::Hold(hold.clone()), Duration::ZERO, limit);
        self.holds.push(OpenHold { number, hold, until, expires: self.now + limit });
    }

    pub(super) fn is_stranded(&self, host: HostId) -> bool {
        self.holds.iter().any(|open| open.hold.host == host && open.until != Until::NextMajority)
    }

    pub(super) fn release(&mut self, should_end: impl Fn(&OpenHold) -> bool) {
        let ending = self.holds.extract_if(.., |open| should_end(open));
        self.decisions.end.extend(ending.map(|open| (open.number, Duration::ZERO)));
    }

    /// Counts a successful operation.
    pub(super) fn release_overtaken(&mut self, is_write: bool) {
        for open in &mut self.holds {
            if let Until::Overtaken { left, needs_writes } = &mut open.until {
                *left -= u32::from(is_write || !*needs_writes);
            }
        }
        self.release(|open| matches!(open.until, Until::Overtaken { left: 0, .. }));
    }

    pub(super) fn release_abandoned(&mut self, client: HostId) {
        self.release(|open| open.hold.host == client && matches!(open.until, Until::Abandoned { .. }));
    }

    pub(super) fn release_behind_rival(&mut self, call: &Call) {
        for open in self.holds.iter_mut().filter(|_| call.milestone == Milestone::RequestReceived) {
            if let Until::Rival { left } = &mut open.until {
                *left -= u32::from(open.hold.host != call.caller && open.hold.peers.contains(&call.server));
            }
        }
        self.release(|open| open.until == Until::Rival { left: 0 });
    }
}
