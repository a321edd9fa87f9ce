//! A broadcast that keeps resending its request to each node, until that node has sent a valid reply.
//!
//! The caller waits only for a quorum, and the remaining nodes are retried in the background. A node that
//! fails with a non-transient error is not retried.
//!
//! ```
//! use protocols::abd::{RegisterClient, Tagged};
//! use protocols::broadcast::{Broadcaster, Error};
//! use tokio_util::sync::CancellationToken;
//!
//! # async fn example(nodes: gorums::Configuration, value: Tagged) -> Result<(), Error> {
//! // Wait for three nodes, and let up to 100 broadcasts do so at a time.
//! let broadcaster = Broadcaster::new(3, 100);
//!
//! let obsolete = CancellationToken::new();
//! broadcaster.send(nodes.store(value), |_reply| true, obsolete.clone()).await?;
//!
//! // Later, when a newer value has replaced this one:
//! obsolete.cancel();
//! # Ok(()) }
//! ```
//!
//! # Assumptions and limitations
//!
//! - The method must be `idempotent`. Retries can deliver broadcasts twice and out of order, even from one
//!   sender.
//! - While a node is down, every broadcast keeps its task and message in memory until it is obsolete.
//! - Retries end when the sender exits or crashes, which can leave the message on only some nodes. To finish
//!   the broadcast after a restart, save the message before you send it, and delete it once [`Rest`] has
//!   completed. If delivery must not depend on the sender, the nodes have to relay the message, as in
//!   `bracha.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gorums::{NodeError, NodeId, QuorumCall, QuorumError, Retry, Status};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Each attempt must be long enough to send your largest message.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The task that retries the nodes outside the quorum. It returns their replies and errors, or `None` if the
/// message has become obsolete first. The task keeps running if you drop this handle.
pub type Rest<Resp> = JoinHandle<Option<BTreeMap<NodeId, Result<Resp, NodeError>>>>;

/// Why a broadcast did not reach its quorum.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing was sent.
    #[error("too many broadcasts are waiting for their quorums")]
    Overloaded,
    /// The message became obsolete first. Some nodes may have it.
    #[error("the broadcast was cancelled")]
    Cancelled,
    /// Too many nodes have failed with non-transient errors.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
}

/// Sends broadcasts. Create it once, and share it between your tasks.
#[derive(Clone, Debug)]
pub struct Broadcaster {
    quorum: usize,
    /// A broadcast must go out even under overload, so it is essential (never shed), and `no_timeout` exempts
    /// it from the retry budget. Without this limit, the nodes' queues would grow until every attempt times
    /// out.
    in_flight: Arc<Semaphore>,
}

impl Broadcaster {
    /// Creates a broadcaster whose broadcasts wait for `quorum` nodes, at most `max_in_flight` at a time.
    pub fn new(quorum: usize, max_in_flight: usize) -> Self {
        Self { quorum, in_flight: Arc::new(Semaphore::new(max_in_flight.min(Semaphore::MAX_PERMITS))) }
    }

    /// Starts `call`, and returns once `is_valid` has accepted the replies of a quorum. Cancel `obsolete`
    /// when the remaining nodes no longer need the message.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, as a handler does when its caller gives up, the broadcast continues.
    pub async fn send<Req: Send, Resp: Send>(
        &self,
        call: QuorumCall<Req, Resp>,
        mut is_valid: impl FnMut(&Resp) -> bool + Send + 'static,
        obsolete: CancellationToken,
    ) -> Result<Rest<Resp>, Error> {
        let permit = self.in_flight.clone().try_acquire_owned().map_err(|_| Error::Overloaded)?;

        let retry = Retry::until_deadline().attempt_timeout(ATTEMPT_TIMEOUT);
        let call = call.essential(true).no_timeout().retry(retry);

        // Turn an invalid reply into a transient error, so that the node is retried.
        let call = call.map_reply(move |reply, node| match reply? {
            ack if is_valid(&ack) => Ok(ack),
            _ => Err(NodeError::from_status(node, Status::unavailable("invalid acknowledgement"))),
        });
        let call = call.threshold(self.quorum);

        // Dropping the call would stop its retries, so it runs in its own task.
        let (report, outcome) = oneshot::channel();
        let rest = tokio::spawn(obsolete.run_until_cancelled_owned(async move {
            let result = call.with_stragglers().await;

            // A node that is down must not hold up later broadcasts, so only the wait for the quorum counts.
            drop(permit);
            match result {
                Ok((_, stragglers)) => {
                    _ = report.send(Ok(()));
                    stragglers.into_map().await
                }
                Err(error) => {
                    _ = report.send(Err(error));
                    BTreeMap::new()
                }
            }
        }));

        outcome.await.map_err(|_| Error::Cancelled)??;
        Ok(rest)
    }
}
