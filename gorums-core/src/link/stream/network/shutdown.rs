//! Graceful shutdown for network streams: decides when each end stops sending.

use std::task::Context;

use tonic::{Code, Status};

use super::Network;
use crate::link::router::MessageRouter;
use crate::transport::TransportError;

impl Network {
    /// Returns whether the stream has closed gracefully: this end has finished sending and, if it is the
    /// client, so has the server.
    pub(super) fn has_closed_gracefully(&self) -> bool {
        self.has_output_ended && (self.has_input_ended || self.is_server_end())
    }

    /// Returns whether requests or replies have yet to be handled, written or confirmed.
    pub(super) fn has_work_in_flight(&self, router: &MessageRouter) -> bool {
        // A server's connection waits for the confirmation of its replies, after the stream has ended.
        let awaits_confirmation =
            self.has_unconfirmed_messages() || (self.has_unconfirmed_replies() && !self.is_server_end());
        awaits_confirmation || !self.outgoing_batch.is_empty() || router.has_unfinished_work()
    }

    /// Returns whether this end's requests have yet to be written, answered or confirmed.
    pub(super) fn has_own_requests_in_flight(&self, router: &MessageRouter) -> bool {
        let may_be_writing_one_way = self.outgoing_batch.has_sent_one_way && !self.outgoing_batch.is_empty();
        may_be_writing_one_way || self.has_unconfirmed_messages() || router.has_unfinished_requests()
    }

    /// Returns whether final replies are still being written, or have been written during this end's stop. Only
    /// the peer's own close confirms that they have arrived.
    pub(crate) fn has_unconfirmed_replies(&self) -> bool {
        self.has_final_reply && (self.is_stopping || !self.outgoing_batch.is_empty())
    }

    /// Returns whether this client has sent one-way messages, which the server confirms by ending the stream.
    pub(super) fn has_unconfirmed_messages(&self) -> bool {
        self.outgoing_batch.has_sent_one_way && !self.is_server_end()
    }

    /// Returns whether `ending` proves that the server read this client's last request before it ended the
    /// stream. Servers confirm that with `OK`, except for older Go servers, which report `UNKNOWN`.
    pub(super) fn confirms_requests(&self, router: &MessageRouter, ending: &TransportError) -> bool {
        match ending {
            TransportError::Ended => self.has_output_ended || router.is_retired(),
            TransportError::Status(ended) => {
                let is_from_go = !router.retirement.peer_can_retire && !ended.is_refusal;
                is_from_go && self.has_output_ended && ended.status.code() == Code::Unknown
            }
            _ => false,
        }
    }

    /// Handles the end of the peer's data. A server keeps its own side open to send the remaining replies. For a
    /// client, the end is an error unless it completes a graceful close.
    #[cold]
    pub(super) fn end_input(
        &mut self,
        router: &MessageRouter,
        cx: &mut Context<'_>,
    ) -> Result<(), TransportError> {
        if !self.is_server_end() {
            let ending = self.duplex.ending(cx);
            if !self.has_output_ended || !self.confirms_requests(router, &ending) {
                return Err(ending);
            }
        }

        self.has_input_ended = true;
        router.outbox().flows().fail_all();
        Ok(())
    }

    /// Advances the graceful shutdown of the stream. Returns true once the shutdown is complete.
    #[cold]
    pub(super) fn advance_shutdown(&mut self, router: &mut MessageRouter) -> bool {
        if !self.has_output_ended {
            let should_close = if self.is_server_end() {
                self.advance_server_shutdown(router)
            } else {
                self.advance_client_shutdown(router)
            };

            if should_close && self.outgoing_batch.is_empty() && router.is_idle() {
                self.has_output_ended = true;
                if self.is_server_end() {
                    self.duplex.finish_with_status(&self.final_status(router));
                } else {
                    self.duplex.finish();
                }
            }
        }
        self.has_closed_gracefully()
    }

    /// Returns the status with which a server ends the stream. `OK` tells the client that every request has been
    /// read, so it requires the client's word that no more will follow.
    fn final_status(&self, router: &MessageRouter) -> Status {
        let has_last_request = self.has_input_ended || router.retirement.peer_retired_token.is_cancelled();
        if has_last_request && !router.has_discarded_requests() {
            Status::ok("")
        } else {
            Status::unavailable("the server ended the stream, and may not have read its last requests")
        }
    }

    /// Advances the server's part of a graceful shutdown. Returns whether the stream should close once it is
    /// idle.
    fn advance_server_shutdown(&self, router: &mut MessageRouter) -> bool {
        let is_closed = self.channel.is_closed();
        let is_kept_open = self.channel.is_kept_open();

        if is_closed {
            // Discard new requests but keep reading, because running handlers may be waiting for replies from
            // the client.
            router.discard_further_requests();
        }

        // Retire a departing client's stream only once it is idle, because running handlers may still call
        // that client back.
        if router.retirement.go_away.is_received && !is_kept_open && router.is_idle() {
            router.retire();
        }

        let has_last_request =
            router.retirement.go_away.is_sent && router.retirement.peer_retired_token.is_cancelled();
        self.has_input_ended || ((is_closed || has_last_request) && !is_kept_open)
    }

    /// Sends `GO_AWAY` if it is due. Returns whether the client should close its side of the stream once the
    /// stream is idle. Even if the channel is closed, the client keeps its side open while the server may
    /// still call back, so that it can reply to those calls.
    fn advance_client_shutdown(&self, router: &mut MessageRouter) -> bool {
        let is_closed = self.channel.is_closed() && !self.channel.is_kept_open();
        let may_be_called = router.dispatcher.is_some()
            && router.retirement.peer_can_retire
            && !router.retirement.peer_retired_token.is_cancelled();
        if is_closed && may_be_called && self.channel.with_queue(|queue| queue.is_empty()) {
            router.send_go_away();
        }

        // An older Go server drops its replies as soon as the client closes its side.
        let would_lose_replies =
            || !router.retirement.peer_can_retire && self.channel.awaits_replies_on(router.outbox().epoch());
        self.closes_when_idle || (is_closed && !may_be_called && !would_lose_replies())
    }
}
