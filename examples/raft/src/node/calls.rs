//! Handles client calls, either locally or by forwarding them to the leader, within the caller's deadline.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use gorums::RpcFuture;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

use crate::error::Error;
use crate::node::forward::Way;
use crate::node::leadership::Leadership;
use crate::node::proposals::write;
use crate::node::{Node, reads};
use crate::options::Defect;
use crate::proto::{
    Command, Consistency, DeleteRequest, GetReply, GetRequest, KvNodeClient, OpenSessionRequest, Operation,
    PutRequest, Routing, Session, SessionOpened, SwapRequest, Written, command, operation,
};
use crate::storage::StateReader;
use crate::types::Applied;

/// A client's write request.
#[derive(Clone, Debug)]
pub struct Write {
    /// Identifies the write, so that it takes effect only once even if it is resent. If this is `None`, the
    /// node assigns a session.
    pub session: Option<Session>,
    /// What to do if another node is the leader.
    pub routing: Routing,
    /// What to write.
    pub change: operation::Change,
}

impl Write {
    /// Creates a write that is forwarded to the leader if necessary.
    pub fn new(change: impl Into<operation::Change>) -> Self {
        Self { session: None, routing: Routing::Forward, change: change.into() }
    }

    /// Sends this write to the leader.
    fn send(&self, session: Session, leader: &gorums::Node, time: Duration) -> RpcFuture<Written> {
        let session = Some(session);
        let routing = Routing::Redirect.into();

        match self.change.clone() {
            operation::Change::Put(put) => {
                leader.put(PutRequest { session, routing, put: Some(put) }).timeout(time).send()
            }
            operation::Change::Delete(delete) => {
                leader.delete(DeleteRequest { session, routing, delete: Some(delete) }).timeout(time).send()
            }
            operation::Change::CompareAndSwap(swap) => leader
                .compare_and_swap(SwapRequest { session, routing, swap: Some(swap) })
                .timeout(time)
                .send(),
        }
    }
}

impl Node {
    /// Admits a call, unless too many are already in progress.
    fn admit(&self) -> Result<SemaphorePermit<'_>, Error> {
        self.inner.calls.try_acquire().map_err(|_| {
            self.inner.meters.overloaded.inc();
            Error::Overloaded
        })
    }

    /// Returns the caller's deadline, or one based on the call timeout if the caller has none.
    fn deadline(&self, deadline: Option<Instant>) -> Instant {
        deadline.unwrap_or_else(|| Instant::now() + self.inner.options.call_timeout)
    }

    /// Waits until a read of this node's state would have the requested consistency. Except for stale reads,
    /// this succeeds only on the leader.
    ///
    /// If `deadline` is `None`, the call timeout applies (5 s by default).
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotLeader`] on a follower, and [`Error::Unconfirmed`] if the deadline passes.
    pub async fn linearize(&self, consistency: Consistency, deadline: Option<Instant>) -> Result<(), Error> {
        let deadline = self.deadline(deadline);
        let fresh = async {
            if consistency == Consistency::Stale {
                return Ok(());
            }
            self.leads()?;

            let index = match consistency {
                _ if self.inner.options.has(Defect::ReadsWithoutReadIndex) => return self.leads(),
                // Check this node's own lease too. The engine's lease is twice as long, and accounts for
                // neither restarts nor the followers' election timeouts.
                Consistency::Lease if self.is_confirmed() => {
                    reads::lease_index(&self.inner.raft, self.inner.options.election_timeout).await?
                }
                Consistency::Lease | Consistency::Linearizable | Consistency::Stale => None,
            };
            let index = match index {
                Some(index) => index,
                None => self.inner.reads.read_index().await?,
            };

            if self.inner.reader.wait_applied(index).await {
                Ok(())
            } else {
                Err(Error::Stopped("the state machine has shut down".into()))
            }
        };

        timeout_at(deadline, fresh)
            .await
            .unwrap_or(Err(Error::Unconfirmed))
            .map_err(|error| self.hinted(error))
    }

    pub(crate) fn leads(&self) -> Result<(), Error> {
        match &*self.inner.leadership.borrow() {
            Leadership::Following { .. } => Err(Error::NotLeader { leader: None }),
            // A node with a faulty disk cannot save its vote for a successor, so it would remain an
            // unconfirmed leader indefinitely. Report it as not being the leader.
            Leadership::Unconfirmed { .. } if self.disk().check().is_err() => {
                Err(Error::NotLeader { leader: None })
            }
            Leadership::Leading { .. } | Leadership::Unconfirmed { .. } => Ok(()),
        }
    }

    /// Adds a leader hint to a `NotLeader` error, if the leader is now known.
    pub(crate) fn hinted(&self, error: Error) -> Error {
        match error {
            Error::NotLeader { leader: None } => {
                let leader = self.inner.leadership.borrow().other().map(|(_, hint)| hint.clone());
                Error::NotLeader { leader }
            }
            error => error,
        }
    }

    /// Proposes an application command and waits for the application's reply. This node must be the leader.
    ///
    /// If `deadline` is `None`, the call timeout applies (5 s by default).
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotLeader`] if the command was not proposed, and [`Error::OutcomeUnknown`] if it may
    /// still be applied.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command may or may not be applied.
    pub async fn propose(&self, command: Bytes, deadline: Option<Instant>) -> Result<Bytes, Error> {
        let command = Command { kind: Some(command::Kind::Application(command)) };
        let written = timeout_at(self.deadline(deadline), write(&self.inner.raft, command)).await;
        match written.unwrap_or(Err(Error::OutcomeUnknown)) {
            Ok(Applied::Application(answer)) => Ok(answer),
            Ok(_) => Err(Error::OutcomeUnknown),
            Err(error) => Err(self.hinted(error)),
        }
    }

    /// Reads a value from this node's copy of the application state. Call [`linearize`](Self::linearize)
    /// first to avoid a stale read.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be read.
    pub fn application_value(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.inner.reader.application(key)?)
    }

    /// Waits until this node has applied the entry at `index`. Returns false if it never will.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_applied(&self, index: u64) -> bool {
        self.inner.reader.wait_applied(index).await
    }

    pub(crate) fn reader(&self) -> &StateReader {
        &self.inner.reader
    }

    /// Reads a key, forwarding the request to the leader if necessary.
    ///
    /// If `deadline` is `None`, the call timeout applies (5 s by default).
    ///
    /// # Errors
    ///
    /// Errors include [`Error::Unconfirmed`] if no quorum confirms the leader before the deadline, and an
    /// immediate [`Error::Overloaded`] if too many calls are in progress.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Other reads in the same round are unaffected.
    pub async fn get(&self, request: GetRequest, deadline: Option<Instant>) -> Result<GetReply, Error> {
        let _admitted = self.admit()?;
        let deadline = self.deadline(deadline);
        let consistency = request.consistency();
        let routing = request.routing();

        let here = async || {
            self.linearize(consistency, Some(deadline)).await?;
            let found = self.inner.reader.get(&request.key);
            if found.is_err() {
                // A node that cannot read its state must stop. Trigger a sync, which fails too and thereby
                // stops the engine.
                self.compact().await?;
            }

            let found = found?;
            let (revision, value) = found.map_or((0, None), |(revision, value)| (revision, Some(value)));
            Ok(GetReply { value, revision })
        };
        if consistency == Consistency::Stale {
            return here().await;
        }

        let there = |node: gorums::Node, time| {
            let request = GetRequest { routing: Routing::Redirect.into(), ..request.clone() };
            node.get(request).timeout(time).send()
        };
        self.route(routing, deadline, &mut false, here, there).await
    }

    /// Executes a write, forwarding it to the leader if necessary.
    ///
    /// If `deadline` is `None`, the call timeout applies (5 s by default).
    ///
    /// # Errors
    ///
    /// Errors include [`Error::OutcomeUnknown`] if the write may still take effect, and an immediate
    /// [`Error::Overloaded`] if too many calls are in progress.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may or may not take effect. Other writes in the same log entry are
    /// unaffected.
    pub async fn write(&self, write: Write, deadline: Option<Instant>) -> Result<Written, Error> {
        let _admitted = self.admit()?;
        let deadline = self.deadline(deadline);
        if let Some(session) = write.session {
            return self.write_in(session, &write, deadline).await;
        }

        let open = || self.open_session(write.routing, deadline);
        self.inner.sessions.write(open, |session| self.write_in(session, &write, deadline)).await
    }

    /// Returns the starting index for a new session, which is the leader's applied index. Every session that
    /// has expired so far was opened before this index. It is never 0, which marks a session that was not
    /// opened explicitly.
    fn session_index(&self) -> u64 {
        self.inner.reader.applied().max(1)
    }

    /// Asks the leader for its [`session_index`](Self::session_index).
    pub(crate) async fn open_session(&self, routing: Routing, deadline: Instant) -> Result<u64, Error> {
        let here = async || self.leads().map(|()| SessionOpened { index: self.session_index() });
        let there = |node: gorums::Node, time| {
            node.open_session(OpenSessionRequest { routing: Routing::Redirect.into() }).timeout(time).send()
        };
        Ok(self.route(routing, deadline, &mut false, here, there).await?.index)
    }

    async fn write_in(&self, session: Session, write: &Write, deadline: Instant) -> Result<Written, Error> {
        let here = async || {
            // A client need not open its session explicitly: see `Session` in log.proto.
            let opened = if session.opened == 0 { self.session_index() } else { session.opened };
            let session = Session { opened, ..session };
            let operation = Operation { session: Some(session), change: Some(write.change.clone()) };

            let _room = self.reserve_room(&write.change)?;
            let result = self.inner.proposals.enqueue(operation);
            match timeout_at(deadline, result).await {
                Ok(Ok(result)) => result,
                // The deadline has passed, or the node has stopped.
                Ok(Err(_)) | Err(_) => Err(Error::OutcomeUnknown),
            }
        };
        let there = |node: gorums::Node, time| write.send(session, &node, time);

        let mut ambiguous = false;
        let written = self.route(write.routing, deadline, &mut ambiguous, here, there).await;

        // If an earlier attempt may have taken effect, the outcome is unknown regardless of how the last
        // attempt failed.
        written.map_err(
            |error| {
                if ambiguous && !error.is_ambiguous() { Error::OutcomeUnknown } else { error }
            },
        )
    }

    /// Runs `here` if this node is the leader, or `there` to call the leader otherwise. Retries while the
    /// error is retriable and time remains. Sets `ambiguous` if a failed attempt may have taken effect.
    async fn route<T, H>(
        &self,
        routing: Routing,
        deadline: Instant,
        ambiguous: &mut bool,
        here: impl Fn() -> H + Send + Sync,
        there: impl Fn(gorums::Node, Duration) -> RpcFuture<T> + Send + Sync,
    ) -> Result<T, Error>
    where
        H: Future<Output = Result<T, Error>> + Send,
    {
        if routing == Routing::Redirect {
            let done = match self.leads() {
                Ok(()) => here().await,
                Err(error) => Err(error),
            };
            return done.map_err(|error| self.hinted(error));
        }

        let forwarder = &self.inner.forwarder;
        forwarder.begin();
        loop {
            let error = match forwarder.way(deadline).await? {
                Way::Here => match here().await {
                    Ok(done) => return Ok(done),
                    Err(error) => error,
                },
                Way::There(leader, hint) => match forwarder.call(leader, &hint, deadline, &there).await {
                    Some(Ok(done)) => return Ok(done),
                    Some(Err(error)) => error,
                    None => continue,
                },
            };

            *ambiguous |= error.is_ambiguous();
            forwarder.again(error, deadline).await.map_err(|error| self.hinted(error))?;
        }
    }
}
