//! A leader-based protocol that replicates a single number.
//!
//! In Raft, Multi-Paxos and primary-backup replication, the nodes elect a *leader*, which runs all
//! operations. The nodes call one another, so each runs a [`System`](gorums::System), which is both a server
//! and a client of all *members*. The protocol here is Paxos:
//!
//! 1. A member that has not heard from a leader for a while starts an election. It picks a *ballot* higher
//!    than any it has seen, and becomes the leader once a majority has promised to reject lower ballots. Each
//!    promise carries its sender's state, and the new leader adopts the newest one.
//! 2. The leader applies all pending operations to its state, as one *batch*. It sends the new state to the
//!    members, and replies to the clients once a majority has accepted it. Even a read needs this majority,
//!    for two reasons. First, the majority confirms that no other member has become the leader in the
//!    meantime. Second, a majority has to store the value that the read returns, or a later leader could
//!    return an older value.
//! 3. Other members reject operations with [`NotLeader`], which names the presumed leader.
//!
//! Each process builds its system, opens its port, and passes the resulting [`BoundSystem`] to [`run`].
//! Callers use a [`Client`]. The code needs gorums' `cbor` feature.
//!
//! # Detecting a faulty leader
//!
//! The heartbeat is a read that each member sends to itself. At the leader, this read causes an `accept`,
//! which tells the others that the leader is alive. At the other members, it wakes `work`, which may start an
//! election. Because the heartbeat passes through a handler, a member whose handlers hang cannot become or
//! remain the leader.
//!
//! A member that can dial out but cannot be reached, for example because of a wrong firewall rule, could win
//! every election and yet serve no client. The members therefore *ping* one another, and `execute` rejects
//! operations unless a majority's pings arrive. That includes the heartbeat, so such a member cannot become
//! or remain the leader either.
//!
//! # Assumptions
//!
//! [`Disk`] must survive a restart, and a member that has lost it must not rejoin under its old id. When you
//! store it in a file, keep each handler's check, update and sync under one lock, because requests from
//! different members run concurrently. A simulated file shows whether your code forgets a sync.
//!
//! # Limitations
//!
//! - A partitioned member rejoins with a higher ballot, and may cause one unnecessary election. Raft's
//!   *pre-vote* avoids that. If only the link between the leader and one member fails, the two can keep
//!   deposing each other, and each change of leader may fail the operations in flight.
//! - A leader must reach a majority, and be reached by one. If only a bare majority is up, a link that works
//!   in one direction only can leave the cluster without a leader.
//! - The members cannot tell whether *clients* can reach the leader. A client that reaches only followers
//!   fails until the leader changes.
//! - `accept` must reach a majority's disks within [`TIMEOUT`], or every leader soon steps down. Raise
//!   `TIMEOUT` and [`HEARTBEAT`] for slow disks or distant members.
//! - The leader sends its whole state, and has one batch in flight. The replicated log in `log.rs` sends only
//!   the changes, and pipelines them. To run a published consensus library instead, see `gorums-openraft`,
//!   and the ports of raft-rs, omnipaxos and async-raft in `examples/third-party`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::{
    BoundSystem, CallOptions, Code, Configuration, NodeError, NodeId, Retry, ServerContext, ServiceError,
    Status, Versioned,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::lock;

/// The interval between a member's heartbeats, and between its pings.
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// The timeout of the members' calls, and the shortest silence after which a member starts an election.
pub const TIMEOUT: Duration = Duration::from_millis(300);
/// How long a client waits for its turn, and then for its call. This is long enough for several elections.
const OPERATION_TIMEOUT: Duration = TIMEOUT.saturating_mul(10);
/// The maximum number of a client's operations in flight.
///
/// Batching lets slow disks keep up with any number of operations. If operations arrive faster than the
/// leader can *receive* them, however, they all exceed the client's attempt timeout, and admission control
/// does not prevent that. Raise this limit only as far as your leader can receive within that timeout.
const MAX_IN_FLIGHT: usize = 8;

/// An operation on the number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Op {
    /// Returns the number.
    Read,
    /// Replaces the number.
    Write(u64),
}

/// Identifies and orders the elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// One more than the highest term that the candidate has seen.
    pub term: u64,
    /// The candidate, which breaks ties. This is `None` before the first election.
    pub leader: Option<NodeId>,
}

/// The replicated number and its version.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct State {
    /// The ballot of the leader that produced this state.
    pub ballot: Ballot,
    /// Increases with each batch.
    pub index: u64,
    /// The number.
    pub value: u64,
}

impl Versioned for State {
    type Version = (Ballot, u64);

    fn version(&self) -> Self::Version {
        (self.ballot, self.index)
    }
}

/// A member's rejection of an operation.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("this member is not the leader; the presumed leader is {leader:?}")]
pub struct NotLeader {
    /// The presumed leader, if the member knows one.
    pub leader: Option<NodeId>,
}

impl ServiceError for NotLeader {
    type Codec = gorums::Cbor;
    const NAME: &str = "protocols.leader.NotLeader";

    fn code(&self) -> Code {
        Code::FailedPrecondition // another node may succeed
    }

    fn is_ambiguous(&self) -> bool {
        false // the operation has not run
    }
}

/// A member of the cluster.
#[gorums::service(package = "protocols.leader", codec = "cbor")]
pub trait Register {
    /// Runs a client's operation, and returns the resulting value.
    #[rpc]
    async fn execute(&self, ctx: &ServerContext, op: Op) -> Result<u64, Status>;

    /// Promises to reject lower ballots, and returns the member's state.
    ///
    /// This method is not `idempotent`, because it also rejects the ballot that it has already promised. A
    /// member that crashes before saving its own promise may pick the same ballot again, and must not win it
    /// twice.
    #[quorumcall]
    async fn prepare(&self, ballot: Ballot) -> Result<State, Status>;

    /// Stores the leader's state, unless its ballot is outdated.
    #[quorumcall(idempotent)]
    async fn accept(&self, state: State) -> Result<(), Status>;

    /// Shows that the sender can reach this member.
    #[multicast]
    async fn ping(&self, sender: NodeId);
}

/// The data that has to survive a crash. A real member syncs it to a file before it replies.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<Saved>>);

impl Disk {
    /// Returns the newest state that the member has accepted. Unlike a client's read, this may be stale.
    pub fn accepted(&self) -> State {
        lock(&self.0).accepted
    }
}

#[derive(Debug, Default)]
struct Saved {
    promised: Ballot,
    accepted: State,
}

/// An operation, and the channel for its result.
type Request = (Op, oneshot::Sender<Result<u64, Status>>);

struct Member {
    id: NodeId,
    /// Includes this member, so its own reply to `prepare` or `accept` counts towards the majority.
    members: Configuration,
    disk: Disk,
    last_heard: Mutex<Instant>,
    last_pings: Mutex<HashMap<NodeId, Instant>>,
    /// The queue can be unbounded, because `work` drains it for each batch.
    queue: mpsc::UnboundedSender<Request>,
}

impl Register for Member {
    async fn execute(&self, ctx: &ServerContext, op: Op) -> Result<u64, Status> {
        ctx.release(); // this handler waits, so let the client's next request begin
        if !self.is_reachable() {
            return Err(NotLeader { leader: None }.to_status());
        }

        // Leave the calls to `work`. A call made here would be cancelled when the client gives up, so one
        // impatient client could depose the leader.
        let (reply, result) = oneshot::channel();
        _ = self.queue.send((op, reply));
        result.await.map_err(|_| Status::unknown("the member has stopped"))?
    }

    async fn prepare(&self, ballot: Ballot) -> Result<State, Status> {
        let mut disk = lock(&self.disk.0);
        if ballot <= disk.promised {
            return Err(Status::aborted("the ballot is outdated"));
        }

        disk.promised = ballot;
        *lock(&self.last_heard) = Instant::now();
        Ok(disk.accepted)
    }

    async fn accept(&self, state: State) -> Result<(), Status> {
        let mut disk = lock(&self.disk.0);
        if state.ballot < disk.promised {
            return Err(Status::aborted("the ballot is outdated"));
        }

        disk.promised = state.ballot;
        disk.accepted = std::cmp::max_by_key(disk.accepted, state, State::version);
        *lock(&self.last_heard) = Instant::now();
        Ok(())
    }

    async fn ping(&self, sender: NodeId) {
        lock(&self.last_pings).insert(sender, Instant::now());
    }
}

impl Member {
    /// Returns whether a majority has recently reached this member.
    fn is_reachable(&self) -> bool {
        let pings = lock(&self.last_pings);
        let recent = pings.values().filter(|time| time.elapsed() < HEARTBEAT + TIMEOUT);
        recent.count() > self.members.len() / 2
    }

    /// Answers the queued requests, and starts an election if the leader is silent.
    async fn work(&self, mut queue: mpsc::UnboundedReceiver<Request>) -> ! {
        // Stagger the timeouts, so that competing elections are rare.
        let rank = self.members.node_ids().filter(|id| *id <= self.id).count();
        let election_timeout = TIMEOUT + HEARTBEAT * rank as u32;
        let mut leader_state = None; // `Some` while this member is the leader

        loop {
            let mut batch = Vec::new();
            queue.recv_many(&mut batch, usize::MAX).await;

            if let Some(state) = leader_state {
                leader_state = self.replicate(state, batch).await;
                continue;
            }

            let refusal = NotLeader { leader: lock(&self.disk.0).promised.leader };
            for (_, reply) in batch {
                _ = reply.send(Err(refusal.to_status()));
            }

            if lock(&self.last_heard).elapsed() > election_timeout {
                leader_state = self.campaign().await;
            }
        }
    }

    /// Applies and replicates a batch. Returns the new state, or `None` if this member is no longer the
    /// leader.
    ///
    /// A leader steps down whenever `accept` fails. Some members may have that state, so the leader must not
    /// reuse its version for another batch.
    async fn replicate(&self, mut state: State, batch: Vec<Request>) -> Option<State> {
        state.index += 1;
        let mut replies = Vec::new();
        for (op, reply) in batch {
            if let Op::Write(value) = op {
                state.value = value;
            }
            replies.push((reply, state.value));
        }

        // The batch has no effect unless a member accepts it. If none has, the clients may safely try again.
        let accepted =
            self.members.accept(state).majority().await.map_err(gorums::QuorumError::into_forwarded_summary);
        for (reply, value) in replies {
            _ = reply.send(accepted.clone().map(|()| value));
        }
        accepted.is_ok().then_some(state)
    }

    /// Runs an election. Returns the state to continue from, or `None` if this member did not win.
    async fn campaign(&self) -> Option<State> {
        let term = lock(&self.disk.0).promised.term + 1;
        let ballot = Ballot { term, leader: Some(self.id) };

        let newest = self.members.prepare(ballot).newest().await.ok()?;
        Some(State { ballot, ..newest })
    }
}

/// Runs one member forever. To stop the member, drop the future. The other members and the clients treat that
/// as a crash.
pub async fn run(bound: BoundSystem, disk: Disk) -> ! {
    let local = bound.configuration().node(bound.id()).expect("the local node is a member").clone();

    // The protocol's own calls are never rejected under overload, and never wait behind operations.
    let options = CallOptions::new().timeout(TIMEOUT).essential(true).order_key(1);
    let members = bound.configuration().with_options(options);

    let (queue, requests) = mpsc::unbounded_channel();
    let last_heard = Mutex::new(Instant::now());
    let member =
        Arc::new(Member { id: local.id(), members, disk, last_heard, last_pings: Mutex::default(), queue });

    // The system serves until it is dropped.
    let _system = bound.add_service(RegisterServer::from_arc(member.clone())).serve();

    let heartbeats = async {
        loop {
            sleep(HEARTBEAT).await;
            _ = local.execute(Op::Read).await;
        }
    };
    let pings = async {
        loop {
            _ = member.members.ping(member.id).send();
            sleep(HEARTBEAT).await;
        }
    };
    tokio::join!(member.work(requests), heartbeats, pings).0
}

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operation was not sent, because earlier ones were still in flight at its deadline.
    #[error("the client has too many operations in flight")]
    Overloaded,
    /// No leader has replied. If the error is ambiguous, a write may have taken effect, or may still do so.
    #[error(transparent)]
    Call(#[from] NodeError),
}

/// Sends operations to the leader. Several tasks may share a client.
///
/// A client first tries the member that answered its previous call. If that member is down or is no longer
/// the leader, the call fails over to the member that the error names, or else to the others. During an
/// election, every member may reject the request, so the call pauses and tries them again until its deadline.
#[derive(Debug)]
pub struct Client {
    nodes: Configuration,
    leader: Mutex<NodeId>,
    in_flight: Semaphore,
}

impl Client {
    /// Creates a client that starts its search for the leader at the first of `nodes`.
    ///
    /// # Panics
    ///
    /// Panics if `nodes` is empty.
    pub fn new(nodes: Configuration) -> Self {
        let leader = Mutex::new(nodes.nodes()[0].id());
        Self { nodes, leader, in_flight: Semaphore::new(MAX_IN_FLIGHT) }
    }

    /// Runs an operation, and returns the resulting value.
    ///
    /// If the leader dies or stops responding after receiving the request, the error is ambiguous, and gorums
    /// does not resend the request to another member. To retry it safely, the protocol would have to detect
    /// duplicates, for example with a number that the client attaches to each write. You could then declare
    /// `execute` as `idempotent`, and the call would fail over to the next leader.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, a write may still take effect.
    pub async fn execute(&self, op: Op) -> Result<u64, Error> {
        let Ok(Ok(_permit)) = timeout(OPERATION_TIMEOUT, self.in_flight.acquire()).await else {
            return Err(Error::Overloaded);
        };

        let mut search = Search { client: self, first: *lock(&self.leader), replier: None };
        let first = self.nodes.node(search.first).expect("the leader is one of the nodes");

        let hint = |error: &NodeError| error.service_error::<NotLeader>()?.leader;
        let retry = Retry::until_deadline().attempt_timeout(2 * TIMEOUT);
        let call = first.execute(op).timeout(OPERATION_TIMEOUT).retry(retry);
        let (replier, value) = call.failover_with(&self.nodes, hint).await?;

        search.replier = Some(replier);
        Ok(value)
    }
}

/// One call's search for the leader. When it is dropped, it decides where the client's next call starts.
struct Search<'a> {
    client: &'a Client,
    first: NodeId,
    replier: Option<NodeId>,
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        let Client { nodes, leader, .. } = self.client;
        let mut leader = lock(leader);

        if let Some(replier) = self.replier {
            *leader = replier;
        } else if *leader == self.first {
            // The call has failed or was dropped, and no concurrent call has moved on yet.
            let next = nodes.node_ids().skip_while(|id| *id != self.first).nth(1);
            *leader = next.unwrap_or(nodes.nodes()[0].id());
        }
    }
}
