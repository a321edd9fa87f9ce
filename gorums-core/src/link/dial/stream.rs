//! Runs a dialled stream from the time it is accepted until it ends.
//!
//! On GOAWAY from the next hop or the node, a stream *retires*: it stops taking requests and notifies the
//! node. Once the node confirms, the next stream starts, and the node handles its requests after those of the
//! retired stream. Meanwhile, the retired stream drains.

use std::convert::Infallible;
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::link::calls::entry::Entry;
use crate::link::dial::claims::ExpectedServer;
use crate::link::dial::connection::{Connection, SharedConnectionState};
use crate::link::dial::slots::StreamSlot;
use crate::link::router::serving::Handling;
use crate::link::stream::driver::{Driver, End};
use crate::link::stream::network::Network;
use crate::peer::access::Permit;
use crate::transport::TransportError;
use crate::util::task::boxed;

/// How long new requests wait for a node that is shutting down. Its drain can take as long as a whole call, and
/// a waiting request cannot fail over.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(1);

pub(super) struct DialledStream {
    pub(super) driver: Driver<Network>,
    pub(super) connection_state: Arc<SharedConnectionState>,
    pub(super) role: Role,
    pub(super) callback_handling: Option<Arc<dyn Handling>>,
    pub(super) permit: Arc<Permit>,
}

pub(super) enum Role {
    /// The stream for order key 0, which drives the connection.
    Main(Connection, ExpectedServer),
    /// The stream for any other order key, which keeps the connection open.
    Secondary { _token: TaskTrackerToken, _slot: StreamSlot },
}

impl DialledStream {
    /// Runs the stream until it must retire or has ended.
    pub(super) async fn serve(&mut self) -> Result<(), End> {
        let shared = self.connection_state.clone();
        let expected_server = if let Role::Main(_, expected) = self.role { Some(expected) } else { None };
        let outdated = async {
            match expected_server {
                Some(expected) => shared.server_claim.wait().await.wait_until_outdated(expected).await,
                None => pending().await,
            }
        };

        // Box the future to save memory: each future that wraps it would otherwise reserve space for its own
        // copy.
        let outdated = self.driver.peer_shutdown_token().run_until_cancelled_owned(boxed(outdated));
        let verdict = self.run(boxed(shared.retire_signal.run_until_cancelled(outdated))).await?;
        verdict.flatten().unwrap_or(Ok(())).map_err(|wrong_server| End::Lost(wrong_server.into()))
    }

    /// Stops sending new requests on this stream, and runs it until the next stream can start without
    /// reordering requests.
    pub(super) async fn retire(&mut self) -> Result<(), End> {
        let limit = self.driver.channel().pool().options().connect_timeout;
        let confirmed = self.driver.peer_retired_token();
        self.driver.retire();

        if self.driver.peer_can_retire() {
            // Wait for the node to confirm the retirement, which can take a long time if there is a backlog.
            // Apply a timeout only if the node is shutting down, because such a node sends no confirmation.
            let peer_shutdown = self.driver.peer_shutdown_token();
            self.run_while_alive(confirmed.run_until_cancelled(async {
                peer_shutdown.cancelled().await;
                sleep(limit.min(SHUTDOWN_WAIT)).await;
            }))
            .await?;
        } else {
            // The remote node does not support confirming a retirement. Instead, wait for its replies and for
            // the end of the stream, which show that it has read all requests.
            self.run_until_calls_answered(|entry| !entry.is_streaming()).await?;
            if let Ok(end) = timeout(limit, boxed(self.close_when_answered())).await {
                return Err(end);
            }
        }

        self.driver.let_next_stream_start();
        Ok(())
    }

    /// Treats a status as a normal close if the node sent it after this side had finished sending.
    ///
    /// When the client closes its side of the stream, an older Go server responds with `UNKNOWN`. If it has
    /// not sent any reply yet, the status arrives in place of the headers, so it looks like a rejection.
    pub(super) fn ignore_status_after_close(&mut self, end: End) -> End {
        match end {
            End::Lost(TransportError::Status(ended))
                if !ended.is_refusal && self.driver.transport().has_output_ended() =>
            {
                End::Closed
            }
            end => end,
        }
    }

    /// Runs the stream until `until` resolves. Behind a proxy, the stream fails if it has no traffic for the
    /// keepalive time, because the proxy answers pings even if the node hangs.
    async fn run_while_alive<T: Send>(&mut self, until: impl Future<Output = T> + Send) -> Result<T, End> {
        let options = self.driver.channel().pool().options().transport;
        let limit = options.keepalive_interval.saturating_add(options.keepalive_timeout);
        let mut until = pin!(until);

        loop {
            let before = self.driver.transport().traffic();
            if let Ok(value) = self.run(boxed(timeout(limit, &mut until))).await? {
                return Ok(value);
            }
            let network = self.driver.transport();
            if network.traffic() == before && !network.is_next_hop_rust_node() {
                return Err(End::Lost(TransportError::NotRetired(limit)));
            }
        }
    }

    /// Runs a retired stream to its end. It stays open until the attempt to open the next stream has ended,
    /// so that the server never sees this client as disconnected.
    pub(super) async fn drain(&mut self, next_stream_attempted: CancellationToken) -> End {
        match self.run(boxed(next_stream_attempted.cancelled())).await {
            Ok(()) => self.close_when_answered().await,
            Err(end) => end,
        }
    }

    /// Closes the stream once no call is waiting on it. If the stream were closed earlier, an older Go server
    /// would drop its replies.
    async fn close_when_answered(&mut self) -> End {
        if let Err(end) = self.run_until_calls_answered(|_| true).await {
            return end;
        }

        self.driver.transport().close_when_idle();
        let Err(end) = self.run(boxed(pending::<Infallible>())).await;
        end
    }

    /// Runs a retired stream until no call that matches `call_filter` is waiting for a reply on it.
    async fn run_until_calls_answered(&mut self, call_filter: fn(&Entry) -> bool) -> Result<(), End> {
        let channel = self.driver.channel().clone();
        let epoch = self.driver.epoch();
        let is_awaited =
            |entry: &Entry| call_filter(entry) && entry.awaits_reply_on_stream(channel.ordinal(), epoch);
        self.run(boxed(channel.pool().pending().wait_for_calls(is_awaited))).await
    }

    /// Runs the stream until `until` resolves or the stream ends.
    async fn run<T: Send>(&mut self, until: BoxFuture<'_, T>) -> Result<T, End> {
        let mut output = None;
        self.run_untyped(pin!(until.map(|value| output = Some(value)))).await?;
        Ok(output.unwrap_or_else(|| unreachable!("`until` has resolved")))
    }

    /// Implements [`run`](Self::run) with a trait object, so that the driver is compiled only once.
    async fn run_untyped(&mut self, until: Pin<&mut (dyn Future<Output = ()> + Send)>) -> Result<(), End> {
        let Self { driver, role, connection_state: shared, permit, .. } = self;
        let poll_connection = |driver: &mut Driver<Network>, cx: &mut std::task::Context<'_>| {
            // There is no need to handle the end of the connection here. The stream reads its remaining data,
            // and then fails on its own.
            if let Role::Main(connection, _) = role
                && connection.poll(driver.transport().traffic(), cx) == Poll::Pending
                && let Some(ping) = connection.ping_round_trip()
            {
                driver.channel().counters().record_ping(ping);
            }
        };
        let until = pin!(async {
            tokio::select! {
                biased;
                reason = permit.revoked() => Err(End::Lost(TransportError::Revoked(reason))),
                () = until => Ok(()),
            }
        });

        let result = driver.run_with_companion(poll_connection, until).await.unwrap_or_else(Err);
        result.map_err(|end| match (end, role, shared.failure.get()) {
            (End::Lost(error), Role::Main(connection, _), _) => {
                End::Lost(connection.prefer_connection_error(error))
            }
            (End::Lost(error), _, Some(failure)) if error.lacks_cause() => {
                End::Lost(TransportError::Connection(failure.clone()))
            }
            (end, ..) => end,
        })
    }

    /// Tears down the stream. Returns the connection if other streams may still need it.
    pub(super) fn end(mut self, end: &End) -> Option<Connection> {
        if let Some((dispatcher, handling)) = self.driver.end(end).zip(self.callback_handling) {
            handling.detach(dispatcher);
        }

        let Role::Main(mut connection, _) = self.role else { return None };
        if let End::Lost(error) = end {
            if matches!(error, TransportError::WrongServer(_) | TransportError::Revoked(_)) {
                connection.abort(error);
            }
            // Retire the streams of the other order keys too, because the server ties them to the main stream
            // that was just lost.
            self.connection_state.retire_signal.cancel();
        }

        (!self.connection_state.secondary_streams.is_empty()).then_some(connection)
    }
}
