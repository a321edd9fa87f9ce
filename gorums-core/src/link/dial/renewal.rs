//! Token renewal: decides when a channel dials with new metadata, and whether its requests wait for that dial
//! (G12).
//!
//! This module uses no locks or I/O. The time is passed in.
//!
//! A stream carries the user's metadata, typically a token, only when it opens. A node may *refuse* the
//! stream, and the user may then *renew* the metadata by sending a different value on its watch channel. The
//! next call should use the new token immediately. However, an application that logs in after every failure
//! must not cause a dial per call, and its calls must still fail if no token helps.
//!
//! # Dialling with renewed metadata
//!
//! A renewal ends the back-off after a refusal. Each resulting dial is taken from a token bucket, which holds
//! [`RENEWAL_BURST`] dials and gains one per [`RENEWAL_INTERVAL`]. Ordinary back-off dials do not use the
//! bucket.
//!
//! | the bucket | the dial | requests |
//! |---|---|---|
//! | has a dial | starts | wait for it |
//! | has a dial, but a recent renewal got `Unavailable` | starts | fail |
//! | is empty | is postponed for one back-off | wait |
//! | is still empty after that back-off | is postponed until the refill | fail |
//!
//! # Outdated refusals
//!
//! A refusal is *outdated* if the metadata was renewed during the dial, so it says nothing about the latest
//! token.
//!
//! | the failure is | requests |
//! |---|---|
//! | not an outdated refusal | wait or fail, as the [back-off](super::redial) decides |
//! | the first outdated refusal in a row | wait |
//! | a later one | wait, but older requests fail if the back-off would fail fast |
//! | number [`MAX_OUTDATED_REFUSALS`] or later | wait, but older requests fail |
//!
//! # Related code
//!
//! Each channel's dialler owns a [`RenewalState`], reports events to it, and carries out its decisions. Three
//! other places read the metadata, because they cannot wait for the dialler's task to run:
//!
//! - A caller that renews its token may call again immediately. `link/channel/renewal.rs` reopens the queue
//!   for that call, and wakes the dialler.
//! - Other order keys need the main channel's connection. In `link/dial/open.rs`, they wait for its next dial
//!   if its refused metadata has been renewed.
//! - An order key's stream carries requests before the node has accepted it. If another node has rejected the
//!   same token (`link/pool/sent_metadata.rs`) and the user has replaced it, `link/stream/network/hold.rs`
//!   keeps the requests queued until this node has decided.

use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use crate::link::dial::redial::Redial;
use crate::link::pool::MetadataSnapshot;

/// The number of consecutive renewals that may each trigger an immediate dial. This is enough for an
/// application that tries a list of credentials, or has several tasks that log in concurrently.
const RENEWAL_BURST: u32 = 16;
/// After the burst, renewals trigger at most one dial per interval. On-demand dials to a node that is down
/// happen at about the same rate.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// After this many consecutive refusals of an already replaced token, older requests fail even if the
/// back-off would let them wait. Each renewal resets the back-off, so without this limit, constantly changing
/// metadata would hide the refusals from callers for [`RENEWAL_BURST`] dials.
const MAX_OUTDATED_REFUSALS: u32 = 4;

#[derive(Default)]
pub(super) struct RenewalState {
    /// The metadata from this channel's last dial, if the node rejected it.
    last_refused: Option<MetadataSnapshot>,
    consecutive_outdated_refusals: u32,
    /// Whether a renewal has cut the back-off short, in which case the next dial is rate-limited by `bucket`.
    is_renewal_pending: bool,
    bucket: RenewalBucket,
}

/// A failed dial or a broken stream.
pub(super) struct Failure {
    /// The metadata that this channel sent, if the node rejected the stream.
    pub(super) refused: Option<MetadataSnapshot>,
    /// Whether the rejected metadata has already been renewed. For a channel that failed along with the main
    /// channel, this refers to the main channel's metadata.
    pub(super) is_outdated: bool,
    /// Whether the back-off alone would make requests fail fast, without taking renewals into account.
    pub(super) would_fail_fast: bool,
}

/// What happens to a channel's requests after a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requests {
    /// Requests wait for the next dial.
    Wait,
    /// Requests that were queued before the rejected metadata was sent fail. Newer ones wait, because their
    /// callers may have a valid token.
    FailOlder,
    /// Queued and new requests fail.
    FailFast,
}

/// What to do about a dial that was triggered by a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RenewalDial {
    /// Dial now, and let requests wait for the result.
    Start,
    /// Dial now, but fail requests in the meantime.
    StartAndFailFast,
    /// Do not dial. Report the last refusal to the back-off instead, as if the node had repeated it.
    Postpone(Postponement),
}

/// A dial that has to wait for the bucket to refill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Postponement {
    until_refill: Duration,
}

impl RenewalState {
    /// Records that the node has served a stream, or at least did not reject it.
    pub(super) fn record_accepted(&mut self) {
        self.last_refused = None;
        self.consecutive_outdated_refusals = 0;

        // Refund the dial, because only renewals that the node rejects count towards the rate limit.
        self.bucket.refund();
    }

    /// Records a failure, and decides what happens to the channel's requests.
    pub(super) fn record_failure(&mut self, failure: Failure, now: Instant) -> Requests {
        let Failure { refused, is_outdated, would_fail_fast } = failure;

        // If the node has rejected the renewed token too, restart the refill interval. The node then gets a
        // full interval to accept a new token, however long the dial took.
        if let (Some(previous), Some(current)) = (&self.last_refused, &refused)
            && previous != current
        {
            self.bucket.restart_interval(now);
        }
        self.last_refused = refused;

        if !is_outdated {
            self.consecutive_outdated_refusals = 0;
            return if would_fail_fast { Requests::FailFast } else { Requests::Wait };
        }

        self.consecutive_outdated_refusals = self.consecutive_outdated_refusals.saturating_add(1);
        match self.consecutive_outdated_refusals {
            1 => Requests::Wait,
            count if would_fail_fast || count >= MAX_OUTDATED_REFUSALS => Requests::FailOlder,
            _ => Requests::Wait,
        }
    }

    /// Records that a renewal has ended the back-off.
    pub(super) fn record_renewal(&mut self) {
        self.is_renewal_pending = true;
    }

    /// Takes the pending renewal, and returns the rejected metadata that it replaces.
    ///
    /// Call this before each dial. If it returns `Some`, [`decide_dial`](Self::decide_dial) determines
    /// whether the dial may start. Other dials are not rate-limited. That includes the dials of a channel
    /// that failed only because the main channel did.
    pub(super) fn take_renewal(&mut self) -> Option<MetadataSnapshot> {
        if mem::take(&mut self.is_renewal_pending) { self.last_refused.clone() } else { None }
    }

    /// Decides whether to dial for a renewal now, and whether requests wait for that dial. `is_unavailable`
    /// is true if the node's last refusal was `Unavailable`.
    pub(super) fn decide_dial(&mut self, is_unavailable: bool, now: Instant) -> RenewalDial {
        let has_recent_renewal = self.bucket.is_within_interval(now);

        if let Err(until_refill) = self.bucket.try_take(now) {
            self.is_renewal_pending = true;
            return RenewalDial::Postpone(Postponement { until_refill });
        }

        // `Unavailable` does not mean that the token was invalid. If the last renewal did not help, this one
        // probably will not either, so requests should not wait for it.
        if has_recent_renewal && is_unavailable { RenewalDial::StartAndFailFast } else { RenewalDial::Start }
    }
}

impl Postponement {
    /// Returns how long to pause and whether requests fail meanwhile, given the back-off's own decision.
    ///
    /// Requests wait during the first back-off delay, as they do after any renewal. If they failed
    /// immediately, an application that logs in after each refusal would replace every token before a node
    /// could accept it. They do not wait all the way until the postponed dial, because that would stall
    /// failovers too.
    pub(super) fn redial(self, backoff: Redial) -> Redial {
        // The first pause may end after the bucket has been refilled. The extra time lets nodes learn about a
        // new token.
        let delay = if backoff.fail_fast { self.until_refill } else { backoff.delay.min(RENEWAL_INTERVAL) };
        Redial { delay, ..backoff }
    }
}

/// A token bucket that limits the dials triggered by renewals.
#[derive(Default)]
struct RenewalBucket {
    /// The number of dials that have been taken and not yet refilled.
    used: u32,
    /// When the bucket is next refilled by one dial; `None` until the bucket is first used.
    next_refill_at: Option<Instant>,
}

impl RenewalBucket {
    /// Takes one dial from the bucket. If it is empty, returns the time until it holds one again.
    fn try_take(&mut self, now: Instant) -> Result<(), Duration> {
        let mut refill_at = self.next_refill_at.unwrap_or(now);
        while self.used > 0 && refill_at <= now {
            self.used -= 1;
            refill_at += RENEWAL_INTERVAL;
        }

        if self.used == RENEWAL_BURST {
            return Err(refill_at - now);
        }

        self.used += 1;
        self.restart_interval(now);
        Ok(())
    }

    fn refund(&mut self) {
        self.used = self.used.saturating_sub(1);
    }

    fn restart_interval(&mut self, now: Instant) {
        self.next_refill_at = Some(now + RENEWAL_INTERVAL);
    }

    /// Returns whether a renewal triggered a dial, or was rejected, within the last [`RENEWAL_INTERVAL`].
    fn is_within_interval(&self, now: Instant) -> bool {
        self.next_refill_at.is_some_and(|refill_at| now < refill_at)
    }
}

#[cfg(test)]
mod tests;
