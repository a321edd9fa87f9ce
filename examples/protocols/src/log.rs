//! A replicated log with a fixed leader, which pipelines its appends.
//!
//! The *leader* appends entries, and every replica stores the same entries in the same order. An entry is
//! *committed* once a majority has it. The *commit index* is the number of committed entries, and a replica
//! may apply only those.
//!
//! gorums keeps the leader's requests in order, so the leader can send the next request without waiting for
//! the previous reply. Ordering does not guarantee delivery, though. Suppose that the leader sends appends 5
//! and 6, and both succeed on a majority. A node that has fallen behind may still miss append 5 but receive
//! append 6. Two rules keep the lost append from leaving a gap in that node's log:
//!
//! 1. Each append carries the index of its first entry. A replica ignores entries that would leave a gap, and
//!    replies with the length of its log.
//! 2. The leader runs one task per replica, which sends the missing entries, starting from the length that
//!    the replica reported. A slow replica therefore catches up through ordinary appends, and the others
//!    never wait for it.
//!
//! After any error, the leader asks the replica for its log length again, and resumes from there. It does not
//! matter whether the failed request took effect, because a replica skips entries that it already has.
//! Replicas learn the commit index from the appends, and an idle leader sends empty ones for this purpose.
//!
//! # Example
//!
//! The code needs gorums' `cbor` feature.
//!
//! ```
//! use gorums::Server;
//! use protocols::log::{Leader, Replica, ReplicationServer};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), gorums::Status> {
//! let server = |_| Server::builder().add_service(ReplicationServer::new(Replica::default()));
//! let mut cluster = gorums::testing::Cluster::in_memory(3, server).await;
//!
//! let leader = Leader::start(&cluster.configuration());
//! assert_eq!(leader.write("first".into()).await?, 0);
//! # Ok(()) }
//! ```
//!
//! # Assumptions
//!
//! A [`Replica`] keeps its log in memory. A real replica must sync its log to disk before it replies, or a
//! restart can leave a committed entry on only a minority. If a sync fails, the entries that it should have
//! saved are not durable, so leave them out of the log length in later replies, too.
//!
//! # Limitations
//!
//! - **The leader never changes, and its writes fail after it restarts.** To make the leader survive a
//!   restart, sync each entry to disk before sending it, and load the entries and the log's id in `start`. To
//!   let another node take over, you need terms and elections, as in `leader.rs` or `gorums-openraft`.
//! - **If the leader exits right after a write,** the replicas may not learn that the last entries are
//!   committed until it is back.
//! - **The log only grows.** To drop old entries, replace them with a snapshot. If a replica still needs
//!   dropped entries, send it the snapshot, as in `snapshot.rs`.
//! - **A replica receives at most [`WINDOW`] × [`BATCH`] entries per round trip,** and fewer if the entries
//!   are large. A replica that is behind catches up only if your write rate stays below that.

use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, stream::FuturesOrdered};
use gorums::testing::sim;
use gorums::{Configuration, Node, NodeError, NodeErrorKind, ServerContext, Status};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::lock;

/// The maximum number of requests in flight to one replica.
pub const WINDOW: usize = 8;
/// The maximum number of entries per request.
pub const BATCH: usize = 16;
/// No more entries are added to a request once it reaches this size.
pub const BATCH_BYTES: usize = 256 << 10;
/// The maximum size of an entry. This plus `BATCH_BYTES` must stay below `max_message_size`.
pub const MAX_ENTRY_BYTES: usize = 3 << 20;
/// Writes are rejected while this many entries are uncommitted, which bounds their latency under overload.
/// Lower the limit if your replicas cannot commit so many entries within your callers' timeout, or if they do
/// not fit in memory.
pub const MAX_UNCOMMITTED: usize = 64 * WINDOW * BATCH;
/// The request timeout, which must be long enough to send a whole window.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The delay after a transient error, and between probes of an idle replica.
pub const PAUSE: Duration = Duration::from_millis(100);
/// The delay after an error that an operator has to fix, and between error messages.
pub const LONG_PAUSE: Duration = Duration::from_secs(5);

/// A request to extend a replica's log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Append {
    /// The [id](Log::id) of the leader's log.
    pub log_id: u64,
    /// The log index of `entries[0]`.
    pub first: usize,
    /// Consecutive entries of the leader's log.
    pub entries: Vec<String>,
    /// The number of committed entries in the leader's log.
    pub commit: usize,
}

/// A node that stores a copy of the log.
#[gorums::service(package = "protocols.log", codec = "cbor")]
pub trait Replication {
    /// Appends the entries unless that would leave a gap, and returns the length of the replica's log.
    #[rpc(idempotent)]
    async fn append(&self, ctx: &ServerContext, append: Append) -> Result<usize, Status>;
}

/// The leader's log, or a replica's copy of it.
#[derive(Debug, Default)]
pub struct Log {
    /// A random number that ties each replica to one log.
    ///
    /// A replica reports only the length of its log, which says nothing about whose entries it has. Without
    /// the id, a second leader, or one that has restarted with an empty log, would mistake the stored entries
    /// for its own and acknowledge writes that no replica has.
    pub id: u64,
    /// All entries, including the uncommitted ones.
    pub entries: Vec<String>,
    /// The number of entries that are known to be committed.
    pub commit: usize,
}

/// A replica that keeps its log in memory.
#[derive(Debug, Default)]
pub struct Replica(Mutex<Log>);

impl Replica {
    /// Returns the replica's log. Appends wait until you drop the result.
    pub fn log(&self) -> impl Deref<Target = Log> {
        lock(&self.0)
    }
}

impl Replication for Replica {
    async fn append(&self, _: &ServerContext, append: Append) -> Result<usize, Status> {
        let mut log = lock(&self.0);
        if log.entries.is_empty() {
            log.id = append.log_id; // save it together with the entries
        }
        if log.id != append.log_id {
            return Err(Status::failed_precondition("this replica stores a different log"));
        }

        if let Some(known) = log.entries.len().checked_sub(append.first) {
            // A real replica writes the entries to disk here.
            log.entries.extend(append.entries.into_iter().skip(known));
        }
        log.commit = log.commit.max(append.commit.min(log.entries.len()));
        Ok(log.entries.len())
    }
}

/// A replica's confirmed log length, and the error that is blocking its progress, if any.
#[derive(Clone, Debug, Default)]
struct Progress {
    stored: usize,
    error: Option<NodeError>,
}

/// Appends entries, and replicates them. Any number of tasks may write through one leader.
#[derive(Debug)]
pub struct Leader {
    log: Mutex<Log>,
    replicas: Mutex<Vec<Progress>>,
    changed: Notify,
}

impl Leader {
    /// Replicates a new, empty log to `nodes` until the configuration is closed.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn start(nodes: &Configuration) -> Arc<Self> {
        let log = Mutex::new(Log { id: sim::random(..), ..Log::default() });
        let replicas = Mutex::new(vec![Progress::default(); nodes.len()]);
        let leader = Arc::new(Self { log, replicas, changed: Notify::new() });

        for (replica, node) in nodes.iter().cloned().enumerate() {
            tokio::spawn(leader.clone().keep_replicating(replica, node));
        }
        leader
    }

    /// Returns the leader's log. Writes wait until you drop the result.
    pub fn log(&self) -> impl Deref<Target = Log> {
        lock(&self.log)
    }

    /// Appends an entry, and returns its index once it is committed. If a majority is down, this keeps
    /// waiting.
    ///
    /// # Errors
    ///
    /// The write is rejected, and has no effect, if the entry exceeds [`MAX_ENTRY_BYTES`], or if
    /// [`MAX_UNCOMMITTED`] entries have piled up, whether from an outage or from overload.
    ///
    /// It fails with `UNKNOWN` once non-transient errors leave too few replicas to form a majority. The entry
    /// may still be committed later.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the entry may still be committed.
    pub async fn write(&self, entry: String) -> Result<usize, Status> {
        if entry.len() > MAX_ENTRY_BYTES {
            return Err(Status::out_of_range(format!("an entry may have at most {MAX_ENTRY_BYTES} bytes")));
        }

        let index = {
            let mut log = lock(&self.log);
            if log.entries.len() - log.commit >= MAX_UNCOMMITTED {
                return Err(Status::resource_exhausted("too many entries are waiting for a majority"));
            }
            log.entries.push(entry);
            log.entries.len() - 1
        };
        self.changed.notify_waiters();

        loop {
            // Subscribe before checking, so that no change is missed.
            let changed = self.changed.notified();
            if lock(&self.log).commit > index {
                return Ok(index);
            }
            self.check_majority()?;
            changed.await;
        }
    }

    async fn keep_replicating(self: Arc<Self>, replica: usize, node: Node) {
        let mut quiet_until = Instant::now();
        loop {
            let error = self.replicate(replica, &node).await.err();
            lock(&self.replicas)[replica].error.clone_from(&error);
            let Some(error) = error else { continue };

            // Wake the writers if this error may have put a majority out of reach. Doing so on every error
            // would keep the other replicas' tasks from idling, and thus from sending the last commit index.
            if !error.is_transient() {
                self.changed.notify_waiters();
            }
            if matches!(error.kind(), NodeErrorKind::Closed) {
                return;
            }

            if Instant::now() >= quiet_until {
                tracing::warn!("cannot replicate: {error:#}");
                quiet_until = Instant::now() + LONG_PAUSE;
            }
            sleep(if error.is_transient() { PAUSE } else { LONG_PAUSE }).await;
        }
    }

    /// Asks a replica for its log length, then sends entries from there. Returns on an error, on a gap, or
    /// when idle.
    async fn replicate(&self, replica: usize, node: &Node) -> Result<(), NodeError> {
        let mut next = node.append(self.probe()).await?;
        self.confirm(replica, next);

        let mut in_flight = FuturesOrdered::new();
        loop {
            let changed = self.changed.notified();

            // Fill the window, and pair each reply with the log length that it should report. `send` starts
            // a request without waiting for its reply.
            while in_flight.len() < WINDOW
                && let Some(append) = self.batch(next)
            {
                next += append.entries.len();
                let reply = node.append(append).timeout(TIMEOUT).send();
                in_flight.push_back(reply.map_ok(move |len| (len, next)));
            }

            tokio::select! {
                biased;
                Some(reply) = in_flight.next() => {
                    let (len, expected) = reply?;
                    self.confirm(replica, len);
                    if len < expected {
                        return Ok(());
                    }
                }
                () = changed => {}
                () = sleep(PAUSE), if in_flight.is_empty() => return Ok(()),
            }
        }
    }

    fn probe(&self) -> Append {
        let log = lock(&self.log);
        Append { log_id: log.id, commit: log.commit, ..Append::default() }
    }

    fn batch(&self, first: usize) -> Option<Append> {
        let log = lock(&self.log);

        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in log.entries.iter().skip(first).take(BATCH) {
            bytes += entry.len();
            entries.push(entry.clone());
            if bytes >= BATCH_BYTES {
                break;
            }
        }

        (!entries.is_empty()).then_some(Append { log_id: log.id, first, entries, commit: log.commit })
    }

    /// Records a replica's log length, and commits as many entries as a majority has stored.
    fn confirm(&self, replica: usize, len: usize) {
        let mut replicas = lock(&self.replicas);
        if len != replicas[replica].stored {
            replicas[replica] = Progress { stored: len, error: None };
        }

        let mut lengths: Vec<_> = replicas.iter().map(|replica| replica.stored).collect();
        lengths.sort_unstable();
        let on_majority = lengths[(lengths.len() - 1) / 2];

        let mut log = lock(&self.log);
        if on_majority > log.commit {
            log.commit = on_majority;
            self.changed.notify_waiters();
        }
    }

    /// Fails if permanent errors leave too few replicas for a majority.
    fn check_majority(&self) -> Result<(), Status> {
        let replicas = lock(&self.replicas);
        let tolerated = (replicas.len() - 1) / 2;

        let errors = replicas.iter().filter_map(|replica| replica.error.as_ref());
        match errors.filter(|error| !error.is_transient()).nth(tolerated) {
            Some(error) => Err(Status::unknown(format!("no majority takes entries: {error:#}"))),
            None => Ok(()),
        }
    }
}
