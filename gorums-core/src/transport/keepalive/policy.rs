//! Limits how often a server is pinged.
//!
//! gRPC servers disconnect clients that ping too often ("gRPC Proposal A8: Client-side Keepalive"). By
//! default, they count a strike for each ping within five minutes of the previous one, tolerate two strikes,
//! and reset the count whenever they send something.
//!
//! Rust servers accept any number of pings, and identify themselves in their first headers. A Go server does
//! not identify itself, and an older one sends its headers only with its first message.

use std::time::Duration;

use tokio::time::Instant;

/// gRPC's minimum of five minutes between pings, plus a margin for pings that are delayed in transit.
const MIN_TIME: Duration = Duration::from_secs(310);

/// The activity on a stream, or on all streams of a connection. The policy uses it to decide whether a ping
/// is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// Whether the peer has identified itself as a Rust node.
    pub(crate) announced: bool,
    /// Whether there is no proxy in between, so that pings reach the peer itself.
    pub(crate) is_direct: bool,
    /// Whether the server has accepted the stream in its headers, or has sent a gorums message.
    pub(crate) has_spoken_gorums: bool,
    /// The number of sends so far.
    pub(crate) sent: u64,
    /// The number of receives so far. The response headers count as one, together with a first message that
    /// belongs to no call.
    pub(crate) received: u64,
}

impl Traffic {
    /// Returns whether the server is a Rust node that has accepted the stream, or has sent a reply or a
    /// callback.
    pub(crate) fn has_served(&self) -> bool {
        self.announced || self.has_spoken_gorums && self.received > 1
    }
}

/// Decides whether a server may be pinged. A gRPC server counts each overly frequent ping as a strike. This
/// policy incurs at most one strike, or two if a ping and a message cross in transit.
#[derive(Clone, Debug)]
pub(crate) struct PingPolicy {
    /// The minimum time between pings that avoids a strike.
    min_time: Duration,
    /// Whether a peer that has identified itself may be pinged freely, even through a proxy.
    trusts: bool,
    last: Option<Instant>,
    /// The traffic at the time of the last ping.
    traffic: Traffic,
    has_strike: bool,
}

impl Default for PingPolicy {
    fn default() -> Self {
        Self { min_time: MIN_TIME, trusts: true, last: None, traffic: Traffic::default(), has_strike: false }
    }
}

impl PingPolicy {
    /// Backs off after a server has closed a connection because of too many pings. Either the server has a
    /// stricter policy than usual, or a proxy is in front of it.
    pub(crate) fn back_off(&mut self) {
        self.min_time = self.min_time.saturating_mul(2);
        self.trusts = false;
    }

    /// Returns whether a ping may be sent now, and if so, records it as sent. A ping that risks a strike is
    /// allowed only if the peer has not responded to data that was sent to it.
    pub(crate) fn allows(&mut self, now: Instant, traffic: Traffic) -> bool {
        let has_received = traffic.received > self.traffic.received;
        let has_sent = traffic.sent > self.traffic.sent;
        self.has_strike &= !has_received;

        let is_free = has_received
            || traffic.announced && (self.trusts || traffic.is_direct)
            || self.last.is_none_or(|last| now.duration_since(last) >= self.min_time);
        let allowed = is_free || has_sent && !self.has_strike;

        if allowed {
            self.has_strike |= !is_free;
            self.last = Some(now);
            self.traffic = traffic;
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn traffic(sent: u64, received: u64) -> Traffic {
        Traffic { announced: false, is_direct: false, has_spoken_gorums: false, sent, received }
    }

    /// Tries to ping every ten seconds, and returns the times, in seconds, at which a ping was allowed.
    fn pings(policy: &mut PingPolicy, until: u64, traffic: impl Fn(u64) -> Traffic) -> Vec<u64> {
        let start = Instant::now();
        let ticks = (0..=until).step_by(10);
        ticks.filter(|&at| policy.allows(start + Duration::from_secs(at), traffic(at))).collect()
    }

    #[test]
    fn silent_server_is_pinged_at_grpc_default_limit() {
        assert_eq!(pings(&mut PingPolicy::default(), 1000, |_| traffic(0, 0)), [0, 310, 620, 930]);
    }

    #[test]
    fn message_from_server_allows_one_ping() {
        let messages = |at| traffic(0, if at < 100 { 0 } else { (at - 100) / 30 + 1 }.min(3));
        assert_eq!(pings(&mut PingPolicy::default(), 500, messages), [0, 100, 130, 160, 470]);
    }

    #[test]
    fn unanswered_request_allows_one_ping() {
        let requests = |at| traffic(at / 100, 0);
        assert_eq!(pings(&mut PingPolicy::default(), 800, requests), [0, 100, 410, 720]);

        let answered = |at| traffic(at / 100, at / 400);
        assert_eq!(pings(&mut PingPolicy::default(), 800, answered), [0, 100, 400, 500, 800]);
    }

    #[test]
    fn rust_server_has_no_ping_limit_until_a_too_many_pings_error() {
        let announced = |at| Traffic { announced: at >= 20, ..Traffic::default() };
        let mut policy = PingPolicy::default();
        assert_eq!(pings(&mut policy, 50, announced), [0, 20, 30, 40, 50]);

        let mut policy = PingPolicy::default();
        policy.back_off();
        assert_eq!(pings(&mut policy, 700, announced), [0, 620]);
    }

    /// G12: Rust servers do not limit pings, so an earlier "too many pings" error must have come from a proxy
    /// or another server.
    #[test]
    fn ping_backoff_does_not_apply_to_direct_connection_to_rust_server() {
        let mut policy = PingPolicy::default();
        policy.back_off();
        let direct = |_| Traffic { announced: true, is_direct: true, ..Traffic::default() };
        assert_eq!(pings(&mut policy, 30, direct), [0, 10, 20, 30]);
    }
}
