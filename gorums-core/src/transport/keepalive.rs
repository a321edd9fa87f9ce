//! Notices that a connection is dead although nothing says so.
//!
//! HTTP/2 pings (RFC 9113, section 6.7): one at once, which also shows whether the peer speaks HTTP/2 at all,
//! and then at a fixed interval when the connection is idle. A peer that shows
//! another [sign of life](Activity) is not dead, even if its answer is stuck behind a long message on a slow link.
//!
//! A connection that is busy is not pinged: while `h2` has a ping to send or to answer, it does not read. If both ends
//! were in the middle of a frame that the other one does not read, nothing would move any more.
//! Servers that may not be ours are pinged less often, as their [policy] wants it.

mod delivery;
mod policy;
mod shared_traffic;

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep, sleep};

pub(super) use self::delivery::Delivery;
pub(crate) use self::policy::{PingPolicy, Traffic};
pub(super) use self::shared_traffic::SharedTraffic;
use crate::transport::{Activity, TransportError, TransportOptions};

/// How soon a ping that was not allowed is thought of again, at the earliest.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// A connection is idle if nothing has come for one of this many parts of the interval.
const LOOKS: u32 = 10;

pub(crate) struct Keepalive {
    ping_pong: PingPong,
    activity: Activity,
    /// The signs of life at the last look.
    signs: u64,
    interval: Duration,
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
    /// When the ping that is not answered yet was sent.
    sent: Option<Instant>,
    /// How long the peer took to answer the last ping; `None` before the first answer.
    pub(super) last: Option<Duration>,
    /// Absent if the peer takes any number of pings.
    policy: Option<PingPolicy>,
    /// The traffic on the main stream so far, and on the others, by which the policy decides.
    pub(super) traffic: Traffic,
    pub(super) other_traffic: Option<SharedTraffic>,
    /// Present while the peer counts as an ordinary gRPC client.
    delivery: Option<Delivery>,
}

impl Keepalive {
    pub(crate) fn new(
        ping_pong: PingPong,
        activity: Activity,
        options: &TransportOptions,
        policy: Option<PingPolicy>,
    ) -> Self {
        Self {
            ping_pong,
            activity,
            signs: 0,
            interval: options.keepalive_interval,
            timeout: options.keepalive_timeout,
            timer: Box::pin(sleep(Duration::ZERO)),
            sent: None,
            last: None,
            policy,
            traffic: Traffic::default(),
            other_traffic: None,
            delivery: None,
        }
    }

    /// Changes the interval and the timeout of pings, and whether these wait for the `delivery` of what was written.
    pub(super) fn set_peer(&mut self, times: (Duration, Duration), delivery: Option<Delivery>) {
        let is_changed = times != (self.interval, self.timeout);
        ((self.interval, self.timeout), self.delivery) = (times, delivery);
        if is_changed {
            self.timer.set(sleep(if self.sent.is_some() { self.timeout } else { Duration::ZERO }));
        }
    }

    /// Whether replies may still be on their way to a gRPC client. If so, a ping is sent, whose answer shows that they have arrived.
    pub(super) fn check_delivery(&mut self, has_unwritten: bool) -> bool {
        let is_pending = |delivery: &Delivery| has_unwritten || !delivery.longest_time().is_zero();
        let is_delivering = self.delivery.as_ref().is_some_and(is_pending);
        if is_delivering && self.sent.is_none() {
            self.signs = self.activity.signs();
            self.timer.set(sleep(Duration::ZERO));
        }
        is_delivering
    }

    /// Ready when the peer has not answered a ping in time, nor shown another sign of life.
    pub(crate) fn poll_dead(&mut self, cx: &mut Context<'_>) -> Poll<TransportError> {
        loop {
            if let Some(sent) = self.sent
                && let Poll::Ready(pong) = self.ping_pong.poll_pong(cx)
            {
                if let Err(error) = pong {
                    return Poll::Ready(error.into());
                }
                self.sent = None;
                self.delivery.iter_mut().for_each(Delivery::record_pong);
                self.last = Some(sent.elapsed());
                self.timer.set(sleep(self.interval / LOOKS * (LOOKS - 1)));
            }
            if self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            let signs = self.activity.signs();
            let has_new_signs = mem::replace(&mut self.signs, signs) != signs;
            if self.sent.is_some() {
                if !has_new_signs {
                    return Poll::Ready(TransportError::KeepaliveTimeout(self.timeout));
                }
            } else if has_new_signs && self.last.is_some() {
                self.timer.set(sleep(self.interval / LOOKS));
                continue;
            } else if !self.may_ping() {
                self.timer.set(sleep((self.interval / LOOKS * (LOOKS - 1)).max(LOOK_AGAIN)));
                continue;
            } else if let Err(error) = self.ping_pong.send_ping(Ping::opaque()) {
                return Poll::Ready(error.into());
            } else {
                self.sent = Some(Instant::now());
                self.delivery.iter_mut().for_each(Delivery::record_ping);
            }
            let behind_replies = self.delivery.as_ref().map_or(Duration::ZERO, Delivery::longest_time);
            self.timer.set(sleep(self.timeout.saturating_add(behind_replies)));
        }
    }

    fn may_ping(&mut self) -> bool {
        let traffic = self.other_traffic.as_ref().map_or(self.traffic, |other| other.added_to(self.traffic));
        self.policy.as_mut().is_none_or(|policy| policy.allows(Instant::now(), traffic))
    }
}
