//! Detects connections that have failed silently.
//!
//! The first HTTP/2 ping (RFC 9113, section 6.7) is sent immediately, and also verifies that the peer speaks
//! HTTP/2. Later pings are sent at a fixed interval while the connection is idle. Any other
//! [activity](Activity) also proves that the peer is alive, since a pong can be stuck behind a large message
//! on a slow link.
//!
//! Busy connections are not pinged, because `h2` stops reading while it has a ping to send or acknowledge. If
//! both ends stopped reading while partway through writing a frame, they would deadlock. Servers that may run
//! another implementation are pinged less often, to comply with their [policy].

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

/// The minimum delay before retrying a ping that the policy disallowed.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Activity checks per keepalive interval. A connection is idle if there is no activity between two checks.
const CHECKS_PER_INTERVAL: u32 = 10;

pub(crate) struct Keepalive {
    ping_pong: PingPong,
    activity: Activity,
    /// The activity counter's value at the last check.
    activity_count: u64,
    interval: Duration,
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
    /// When the outstanding ping, if any, was sent.
    ping_sent_at: Option<Instant>,
    /// The round-trip time of the last ping, or `None` before the first pong.
    pub(super) last_rtt: Option<Duration>,
    /// `None` if the peer does not limit pings.
    policy: Option<PingPolicy>,
    /// The policy's inputs: traffic so far on the main stream, and on the other streams.
    pub(super) traffic: Traffic,
    pub(super) other_traffic: Option<SharedTraffic>,
    /// Present while the peer is treated as a plain gRPC client.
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
            activity_count: 0,
            interval: options.keepalive_interval,
            timeout: options.keepalive_timeout,
            timer: Box::pin(sleep(Duration::ZERO)),
            ping_sent_at: None,
            last_rtt: None,
            policy,
            traffic: Traffic::default(),
            other_traffic: None,
            delivery: None,
        }
    }

    /// Sets the ping interval and timeout. With `delivery`, the timeout is extended for data still in flight.
    pub(super) fn set_peer(&mut self, times: (Duration, Duration), delivery: Option<Delivery>) {
        let is_changed = times != (self.interval, self.timeout);
        (self.interval, self.timeout) = times;
        self.delivery = delivery;
        if is_changed {
            let delay = if self.ping_sent_at.is_some() { self.timeout } else { Duration::ZERO };
            self.timer.set(sleep(delay));
        }
    }

    /// Returns whether replies to a gRPC client may still be in flight. If so, schedules a ping to confirm
    /// delivery.
    pub(super) fn check_delivery(&mut self, has_unwritten: bool) -> bool {
        let is_pending = |delivery: &Delivery| has_unwritten || !delivery.longest_time().is_zero();
        let is_delivering = self.delivery.as_ref().is_some_and(is_pending);

        if is_delivering && self.ping_sent_at.is_none() {
            self.activity_count = self.activity.count();
            self.timer.set(sleep(Duration::ZERO));
        }
        is_delivering
    }

    /// Returns `Ready` if a ping fails, or times out with no other activity from the peer.
    pub(crate) fn poll_dead(&mut self, cx: &mut Context<'_>) -> Poll<TransportError> {
        loop {
            if let Some(ping_sent_at) = self.ping_sent_at
                && let Poll::Ready(pong) = self.ping_pong.poll_pong(cx)
            {
                if let Err(error) = pong {
                    return Poll::Ready(error.into());
                }

                self.ping_sent_at = None;
                self.delivery.iter_mut().for_each(Delivery::record_pong);
                self.last_rtt = Some(ping_sent_at.elapsed());
                self.timer.set(sleep(self.interval / CHECKS_PER_INTERVAL * (CHECKS_PER_INTERVAL - 1)));
            }

            if self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }

            let activity_count = self.activity.count();
            let has_new_activity = mem::replace(&mut self.activity_count, activity_count) != activity_count;
            if self.ping_sent_at.is_some() {
                if !has_new_activity {
                    return Poll::Ready(TransportError::KeepaliveTimeout(self.timeout));
                }
            } else if has_new_activity && self.last_rtt.is_some() {
                self.timer.set(sleep(self.interval / CHECKS_PER_INTERVAL));
                continue;
            } else if !self.may_ping() {
                let delay = self.interval / CHECKS_PER_INTERVAL * (CHECKS_PER_INTERVAL - 1);
                self.timer.set(sleep(delay.max(RECHECK_DELAY)));
                continue;
            } else if let Err(error) = self.ping_pong.send_ping(Ping::opaque()) {
                return Poll::Ready(error.into());
            } else {
                self.ping_sent_at = Some(Instant::now());
                self.delivery.iter_mut().for_each(Delivery::record_ping);
            }

            let delivery_time = self.delivery.as_ref().map_or(Duration::ZERO, Delivery::longest_time);
            self.timer.set(sleep(self.timeout.saturating_add(delivery_time)));
        }
    }

    fn may_ping(&mut self) -> bool {
        let traffic = self.other_traffic.as_ref().map_or(self.traffic, |other| other.added_to(self.traffic));
        self.policy.as_mut().is_none_or(|policy| policy.allows(Instant::now(), traffic))
    }
}
