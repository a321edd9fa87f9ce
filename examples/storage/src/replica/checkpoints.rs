//! Stops a node that runs on an old copy of its directory. It would answer without writes that it has acknowledged.
//!
//! Each commit that changes a key or the state of the membership also raises a number on the disk, the *checkpoint*. The node
//! tells it to its peers. At its start, it asks them before it answers clients. If a peer knows a higher checkpoint than the disk
//! had, the directory has gone back in time. Other commits leave the number alone, so a copy that lacks only those is accepted.
//!
//! Peers pass the checkpoints of all members on, but keep them only in memory. Thus a whole store can be stopped and put back on
//! copies of its directories.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use gorums::{Code, Node, NodeError, NodeId, Service, Status};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::disk::{Disk, how_to_replace};
use crate::replica::Replica;
use crate::replica::repair::wait_until;
use crate::tables::{self, CHECKPOINT, DIRECTORY, OLD_COPY};

/// The least time between two checkpoints that the peers are told. Each costs a call to each peer.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a node waits for the answer of a peer. A hung peer delays its start by this much.
const PATIENCE: Duration = Duration::from_secs(1);

/// The highest known checkpoint of each member, and whether this node runs on an old copy.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// The checkpoint on the disk at the start, with the `run` of this start.
    start: Checkpoint,
    /// By node and directory: the id of a node that has left may come back with a new directory. It notifies only of new
    /// checkpoints of this node.
    highest: watch::Sender<BTreeMap<(u32, u64), Checkpoint>>,
    verdict: watch::Sender<Verdict>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The node is asking its peers.
    Pending,
    /// No peer has objected so far.
    Current,
    OldCopy,
}

/// Releases up to 0.1.3 do not have this service.
#[gorums::service(package = "storage")]
trait Witness {
    /// Adds the table of the caller. Returns the table of this node as it was before.
    #[rpc]
    async fn exchange(&self, theirs: Table) -> Result<Table, Status>;
}

#[derive(Clone, PartialEq, prost::Message)]
struct Table {
    #[prost(message, repeated, tag = "1")]
    checkpoints: Vec<Checkpoint>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Checkpoint {
    #[prost(uint32, tag = "1")]
    node: u32,
    /// A random number that a directory shares with its copies.
    #[prost(fixed64, tag = "2")]
    directory: u64,
    /// A random number for each start. A copy that starts out of reach may make the same numbers again.
    #[prost(fixed64, tag = "3")]
    run: u64,
    #[prost(uint64, tag = "4")]
    number: u64,
}

impl Checkpoints {
    /// Fails if the directory was found to be an old copy before.
    pub(super) fn open(id: NodeId, disk: &Disk) -> Result<Self, Status> {
        let read = |name| disk.read(|disk| tables::number(disk, name));
        if read(OLD_COPY)? > 0 {
            return Err(old_copy(id));
        }
        let (number, run) = (read(CHECKPOINT)?, common::unique_number());
        // Peers know nothing of a directory that has no random number yet.
        let (directory, verdict) = match read(DIRECTORY)? {
            0 => (common::unique_number(), Verdict::Current),
            directory => (directory, Verdict::Pending),
        };
        Ok(Self {
            start: Checkpoint { node: id.get(), directory, run, number },
            highest: watch::Sender::default(),
            verdict: watch::Sender::new(verdict),
        })
    }

    /// Whether the node has asked its peers, and none has objected.
    pub(super) fn is_current(&self) -> bool {
        *self.verdict.borrow() == Verdict::Current
    }

    fn table(&self) -> Table {
        Table { checkpoints: self.highest.borrow().values().copied().collect() }
    }

    /// Whether this node made the checkpoint in an earlier run, and its disk lacks it.
    fn has_lost(&self, other: &Checkpoint) -> bool {
        let Checkpoint { node, directory, run, number } = self.start;
        (other.node, other.directory) == (node, directory) && other.run != run && other.number > number
    }
}

impl Replica {
    /// The service that answers the peers.
    pub(crate) fn witness(&self) -> impl Service + use<> {
        WitnessServer::new(self.clone())
    }

    /// Waits until the node has asked its peers. Fails if it runs on an old copy.
    pub(crate) async fn check_current(&self) -> Result<(), Status> {
        let mut verdict = self.inner.checkpoints.verdict.subscribe();
        // The replica has the sender.
        let _ = verdict.wait_for(|verdict| *verdict != Verdict::Pending).await;
        if self.inner.checkpoints.is_current() { Ok(()) } else { Err(old_copy(self.id())) }
    }

    async fn exchange_with(&self, peer: &Node) -> Result<(), NodeError> {
        let call = peer.exchange(self.inner.checkpoints.table()).options(self.members().cluster_options());
        self.merge(call.await?).await;
        Ok(())
    }

    /// Adds the table of a peer, and stops this node if that proves a rollback.
    async fn merge(&self, theirs: Table) {
        let (checkpoints, members) = (&self.inner.checkpoints, self.members().configuration());
        if theirs.checkpoints.iter().any(|other| checkpoints.has_lost(other)) {
            return self.fail_as_old_copy().await;
        }
        checkpoints.highest.send_if_modified(|highest| {
            for other in theirs.checkpoints {
                let known = highest.entry((other.node, other.directory)).or_insert(other);
                if other.number > known.number {
                    *known = other;
                }
            }
            highest.retain(|(node, _), _| members.contains(*node));
            false
        });
    }

    /// Refuses clients at once. Then marks the directory, so that a restart beside other peers does not hide the rollback.
    async fn fail_as_old_copy(&self) {
        self.inner.checkpoints.verdict.send_replace(Verdict::OldCopy);
        // If this fails, so has the disk.
        let _ = self.disk().write(|disk| tables::set(disk, OLD_COPY, 1)).await;
        self.disk().fail(old_copy(self.id()).message().to_owned());
    }
}

impl Witness for Replica {
    async fn exchange(&self, theirs: Table) -> Result<Table, Status> {
        let own = self.inner.checkpoints.table();
        self.merge(theirs).await;
        Ok(own)
    }
}

/// Asks the peers about this node. Then publishes the checkpoints of its disk for [`share_checkpoints`].
pub(crate) async fn make_checkpoints(replica: Replica) -> Result<(), Status> {
    let Checkpoints { start, highest, verdict } = &replica.inner.checkpoints;
    if *verdict.borrow() == Verdict::Pending {
        let peers = replica.members().configuration().without([replica.id()]);
        // A peer that does not answer tells it later.
        let _ = timeout(PATIENCE, join_all(peers.iter().map(|peer| replica.exchange_with(peer)))).await;
        verdict.send_modify(|verdict| {
            if *verdict == Verdict::Pending {
                *verdict = Verdict::Current;
            }
        });
    }
    // A node that waits for its store has acknowledged nothing.
    let _ = replica.ready().wait_for(|ready| *ready).await;
    replica.check_current().await?;
    let (disk, directory) = (replica.disk(), start.directory);
    let name = move |disk: &redb::WriteTransaction| {
        tables::set(disk, DIRECTORY, directory)?;
        // Release 0.1.4 takes a directory with checkpoint 0 for one without a random number.
        tables::raise(disk, CHECKPOINT, 1)
    };
    disk.write(name).await?;
    let mut told = None;
    loop {
        replica.check_current().await?;
        let syncs = disk.syncs();
        let checkpoint = Checkpoint { number: disk.read(|disk| tables::number(disk, CHECKPOINT))?, ..*start };
        if told.replace(checkpoint) != Some(checkpoint) {
            highest.send_modify(|highest| _ = highest.insert((start.node, directory), checkpoint));
            sleep(INTERVAL).await;
        }
        disk.wait_for_syncs(syncs + 1).await;
    }
}

/// Tells a peer each checkpoint of this node. Also exchanges tables whenever the peer is back, as it may have restarted.
pub(crate) async fn share_checkpoints(replica: Replica, peer: Node) -> Result<(), Status> {
    let mut made = replica.inner.checkpoints.highest.subscribe();
    loop {
        wait_until(&peer, true).await;
        made.mark_unchanged();
        match replica.exchange_with(&peer).await {
            Ok(()) => tokio::select! {
                biased;
                _ = made.changed() => {}
                () = wait_until(&peer, false) => {}
            },
            Err(error) if error.status().is_some_and(|status| status.code() == Code::Unimplemented) => {
                wait_until(&peer, false).await;
            }
            Err(_) => sleep(PATIENCE).await,
        }
    }
}

fn old_copy(id: NodeId) -> Status {
    let node = format!("node {id}");
    Status::failed_precondition(format!(
        "{node} has gone back in time: its directory is an old copy, or its disk has dropped writes. {}",
        how_to_replace(&node)
    ))
}
