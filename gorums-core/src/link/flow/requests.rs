//! Flow control for one stream's requests, used with the [`backlog`](crate::wire::FEATURE_BACKLOG) feature.
//! This module is pure logic.
//!
//! Requests that are waiting for their turn must not occupy the transport's window, because they may depend
//! on the cancellations, credit, replies or chunks behind them. The receiver therefore releases that window
//! immediately, and limits requests with a separate credit.

use super::MIN_GRANT;
use crate::wire::signal::REQUEST_CREDIT;

/// Limits how many bytes of requests the peer may have in transit or waiting for a handler.
#[derive(Debug)]
pub(crate) struct RequestWindow {
    size_bytes: usize,
    /// Bytes of received requests whose credit has not been returned yet.
    unreturned_credit: usize,
}

impl Default for RequestWindow {
    fn default() -> Self {
        Self { size_bytes: REQUEST_CREDIT, unreturned_credit: 0 }
    }
}

impl RequestWindow {
    #[inline]
    pub(crate) fn record_arrival(&mut self, bytes: usize) {
        self.unreturned_credit = self.unreturned_credit.saturating_add(bytes);
    }

    /// Returns the credit to grant for requests that are no longer waiting for a handler, or `None` if they
    /// have freed fewer than `MIN_GRANT` bytes.
    ///
    /// The window moves toward `link_window`, the ideal size for the link. It grows only while the handlers
    /// keep up, because a larger window would otherwise just become a standing queue.
    #[inline]
    pub(crate) fn take_due_credit(
        &mut self,
        waiting_bytes: usize,
        link_window: impl FnOnce() -> usize,
    ) -> Option<u64> {
        debug_assert!(
            waiting_bytes <= self.unreturned_credit,
            "{waiting_bytes} bytes are waiting, but only {} arrived",
            self.unreturned_credit
        );

        let freed = self.unreturned_credit.saturating_sub(waiting_bytes);
        if freed < MIN_GRANT {
            return None;
        }

        let old_size = self.size_bytes;
        let handlers_keep_up = waiting_bytes < old_size / 2;
        let largest = if handlers_keep_up { usize::MAX } else { old_size };
        // Granted credit cannot be revoked, so the window shrinks by withholding up to half of the freed
        // bytes.
        let smallest = old_size.saturating_sub(freed / 2).max(REQUEST_CREDIT);

        self.size_bytes = link_window().clamp(smallest, largest);
        self.unreturned_credit = waiting_bytes;
        Some((freed + self.size_bytes - old_size) as u64)
    }

    /// Returns how many of the `waiting` bytes exceed the peer's credit. The newest request is excluded,
    /// because it is allowed to overdraw the credit.
    #[inline]
    pub(crate) fn bytes_beyond_credit(
        &self,
        waiting: usize,
        newest_request_bytes: impl FnOnce() -> usize,
    ) -> usize {
        if waiting <= self.size_bytes {
            0
        } else {
            (waiting - self.size_bytes).saturating_sub(newest_request_bytes())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;
    use crate::link::flow::Credit;

    const MIB: usize = 1 << 20;

    #[derive(Clone, Debug)]
    enum Step {
        Send(usize),
        Start,
        Grant { link_window: usize },
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            prop_oneof![1..1000_usize, 1..6 * MIB].prop_map(Step::Send),
            Just(Step::Start),
            (4 * MIB..32 * MIB).prop_map(|link_window| Step::Grant { link_window }),
        ];
        prop::collection::vec(step, 0..200)
    }

    #[test]
    fn window_grows_only_while_handlers_keep_up() {
        let mut window = RequestWindow::default();
        window.record_arrival(4 * MIB);
        assert_eq!(window.take_due_credit(3 * MIB, || 8 * MIB), Some(MIB as u64));
        assert_eq!(window.take_due_credit(0, || 8 * MIB), Some(7 * MIB as u64));

        window.record_arrival(2 * MIB);
        assert_eq!(window.take_due_credit(0, || 4 * MIB), Some(MIB as u64));
    }

    proptest! {
        #[test]
        fn compliant_sender_never_exceeds_credit_or_stalls(steps in steps()) {
            let mut credit = Credit::new(REQUEST_CREDIT);
            let mut window = RequestWindow::default();
            let mut queue = VecDeque::new();

            for step in steps {
                match step {
                    Step::Send(bytes) if credit.has_remaining() => {
                        credit.spend(bytes);
                        window.record_arrival(bytes);
                        queue.push_back(bytes);
                    }
                    Step::Send(_) => {}
                    Step::Start => drop(queue.pop_front()),
                    Step::Grant { link_window } => {
                        credit.add(window.take_due_credit(queue.iter().sum(), || link_window).unwrap_or(0));
                        prop_assert!(credit.has_remaining() || !queue.is_empty());
                    }
                }
                prop_assert_eq!(window.bytes_beyond_credit(queue.iter().sum(), || queue[queue.len() - 1]), 0);
            }
        }
    }
}
