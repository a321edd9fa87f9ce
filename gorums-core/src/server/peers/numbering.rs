//! Warns about Go members that may disagree with this member on the node ids.
//!
//! Go's `NodeList` numbers addresses in sorted order, whereas a system numbers them in the order given. A Go
//! member sends only its own id, so a disagreement cannot be proved in general, and its stream is still served.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use http::HeaderMap;
use tokio::time::Instant;

use crate::id::NodeId;
use crate::util::log_limit::LogLimit;
use crate::wire;

/// The rate-limiting period of the warnings. It is long, because a member repeats its claim on every reconnect.
const WARNING_PERIOD: Duration = Duration::from_mins(10);

/// Checks the ids that Go members claim.
#[derive(Debug, Default)]
pub(crate) struct NumberingCheck {
    /// Whether the members got their ids from a list of addresses that is not sorted.
    is_list_unsorted: AtomicBool,
    warnings: LogLimit,
}

impl NumberingCheck {
    /// Records the addresses of the members that were numbered by position, in that order.
    pub(crate) fn record_list<'a>(&self, addresses: impl Iterator<Item = &'a str>) {
        // Go compares strings byte by byte too.
        self.is_list_unsorted.store(!addresses.is_sorted(), Relaxed);
    }

    /// Logs a warning if `headers` come from a Go member that may number the members differently.
    pub(crate) fn check(&self, own: NodeId, claimed: NodeId, headers: &HeaderMap, peer: Option<SocketAddr>) {
        if !wire::is_current_go(headers) {
            return;
        }

        let reason = if claimed == own {
            "it claims the id of this member"
        } else if self.is_list_unsorted.load(Relaxed) {
            "the addresses passed to `nodes` are not sorted, but Go's `NodeList` sorts them"
        } else {
            return;
        };

        if let Some(suppressed) = self.warnings.admit(Instant::now(), WARNING_PERIOD) {
            tracing::warn!(
                peer = peer.map(tracing::field::display),
                id = claimed.get(),
                reason,
                suppressed,
                "a Go member may disagree on the node ids: give every member explicit ids, with `node_map` in \
                 Rust and `NodeMap` in Go"
            );
        }
    }
}
