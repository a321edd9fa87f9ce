//! A stream's [request credit](crate::link::flow::requests), in both directions.

use super::MessageRouter;
use crate::id::MessageId;
use crate::link::flow::Credit;
use crate::link::flow::requests::RequestWindow;
use crate::wire::signal::{self, Signal};

/// Tracks how many bytes of requests each end may send. This applies only if the peer has announced the
/// `backlog` feature.
pub(crate) struct RequestCredit {
    /// The credit that the peer has granted for this end's requests.
    pub(crate) granted: Credit,
    /// The flow-control window for the peer's requests.
    pub(super) window: RequestWindow,
}

impl Default for RequestCredit {
    fn default() -> Self {
        Self { granted: Credit::new(signal::REQUEST_CREDIT), window: RequestWindow::default() }
    }
}

impl MessageRouter {
    /// Returns the bytes of received requests that are waiting for a handler, or were discarded during
    /// shutdown.
    pub(crate) fn waiting_request_bytes(&self) -> usize {
        let waiting = self.dispatcher.as_ref().map_or(0, |dispatcher| dispatcher.waiting_bytes());
        waiting + self.dropped_request_bytes.unwrap_or(0)
    }

    /// Returns how many of the `waiting` bytes the peer sent without credit.
    pub(crate) fn bytes_beyond_credit(&self, waiting: usize) -> usize {
        let newest = || self.dispatcher.as_ref().map_or(0, |dispatcher| dispatcher.newest_waiting_bytes());
        self.credit.window.bytes_beyond_credit(waiting, newest)
    }

    /// Grants the peer new credit for its requests that are no longer waiting. Returns false if the credit is
    /// too small to be worth a message.
    #[inline]
    pub(crate) fn grant_request_credit(
        &mut self,
        waiting_bytes: usize,
        link_window: impl FnOnce() -> usize,
    ) -> bool {
        let Some(credit) = self.credit.window.take_due_credit(waiting_bytes, link_window) else {
            return false;
        };
        self.outbox.push_signal(MessageId::new(self.local_end, 0), &Signal::BacklogCredit(credit));
        true
    }
}
