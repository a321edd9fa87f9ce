//! The server side of the store, which handles requests on each node.

pub(crate) mod checkpoints;
pub(crate) mod repair;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use common::monitor::Reservation;
use futures_util::StreamExt;
use gorums::membership::{Members, Storage, View};
use gorums::{NodeId, QuorumError, ServerContext, Status, WithoutEffect};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use self::checkpoints::Checkpoints;
use self::repair::copy_from_members;
use crate::disk::{Disk, how_to_replace, lost_disk};
use crate::hash::{EMPTY, add_entry};
use crate::page::Room;
use crate::proto::{
    CatchUpRequest, CollectReply, CollectRequest, Comparison, DigestReply, Entry, Founders, Held,
    HintRequest, NewerRequest, NodeStatus, Part, PeerStatus, Range, ReadRequest, Registers, WriteRequest,
};
use crate::tables::{self, DELETED, FOUNDERS, GENERATION, LOST, MEMBERSHIP, READY, Value, missed_by};

/// The maximum key and value lengths, in bytes. A page of such entries fits in one message.
pub(crate) const MAX_KEY: usize = 1 << 10;
pub(crate) const MAX_VALUE: usize = 2 << 20;

/// The metadata key that marks a write-back, which is a write that a read or deletion needs in order to
/// complete. Such a write may use part of the disk's reserved space.
pub(crate) const WRITE_BACK: &str = "storage-write-back";

/// How long requests without a deadline wait for the node to be ready.
const PATIENCE: Duration = Duration::from_secs(1);

/// A node's copy of the store. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    id: NodeId,
    disk: Disk,
    members: Members,
    /// Whether the node serves clients. A joining node becomes ready as soon as it starts copying.
    ready: watch::Sender<bool>,
    checkpoints: Checkpoints,
    /// Whether the `Member` has been opened. Until then, saving the membership state does not mean that the
    /// node has voted.
    is_open: AtomicBool,
    /// Signals that new hints have been stored.
    hints: watch::Sender<()>,
    /// The number of bytes per second that each repair may read or copy.
    repair_rate: u32,
    /// Allows one comparison at a time.
    turn: Semaphore,
    comparison: Mutex<Option<Comparison>>,
    reads: AtomicU64,
    writes: AtomicU64,
    copied: AtomicU64,
}

impl Replica {
    /// Creates the replica from the data on the disk.
    pub(crate) fn new(id: NodeId, disk: Disk, members: Members, repair_rate: u32) -> Result<Self, Status> {
        let ready = disk.read(|disk| tables::number(disk, READY))? > 0;
        let inner = Inner {
            id,
            checkpoints: Checkpoints::open(id, &disk)?,
            disk,
            members,
            ready: watch::Sender::new(ready),
            is_open: AtomicBool::new(false),
            hints: watch::Sender::new(()),
            repair_rate: repair_rate.max(1),
            turn: Semaphore::new(1),
            comparison: Mutex::default(),
            reads: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            copied: AtomicU64::new(0),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.inner.id
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.inner.disk
    }

    pub(crate) fn members(&self) -> &Members {
        &self.inner.members
    }

    /// Returns a receiver that tracks whether the node is ready.
    pub(crate) fn ready(&self) -> watch::Receiver<bool> {
        self.inner.ready.subscribe()
    }

    pub(crate) fn set_ready(&self, is_ready: bool) {
        self.inner.ready.send_replace(is_ready);
    }

    pub(crate) fn set_open(&self) {
        self.inner.is_open.store(true, Relaxed);
    }

    /// Stops this node because it has lost its disk. Also clears `READY` on disk,
    /// so that the node does not serve its empty data after a restart.
    pub(crate) fn fail_as_lost(&self) {
        // An error here means that the disk has already failed.
        let _ = self.disk().write_now(|disk| tables::set(disk, READY, 0).and(tables::set(disk, LOST, 1)));
        let _ = self.disk().setup().close();
        self.set_ready(false);
        self.disk().fail(lost_disk(self.id().get()));
    }

    /// Stops this member if it is two or more generations behind another node. A generation begins only after
    /// all members have stored the previous one, so this directory must be an old copy. It may contain
    /// deleted keys whose tombstones the other nodes have removed.
    async fn check_generation(&self, seen: u64) -> Result<(), Status> {
        if !self.is_member()
            || seen.saturating_sub(self.disk().read(|disk| tables::number(disk, GENERATION))?) < 2
        {
            return Ok(());
        }

        // This node may have been removed from the store while it was down.
        self.members().refresh().await.map_err(QuorumError::into_forwarded_summary)?;
        if !self.is_member() {
            return Ok(());
        }

        let node = format!("node {}", self.id());
        let reason = format!(
            "the directory of {node} is an old copy, which would bring deleted keys back. {}",
            how_to_replace(&node)
        );
        self.disk().fail(reason.clone());
        Err(Status::failed_precondition(reason))
    }

    /// Returns whether the node is ready and, as far as it knows, a member.
    pub(crate) fn is_member(&self) -> bool {
        *self.inner.ready.borrow() && self.is_listed(1)
    }

    /// Returns whether the node is a member in its latest view, and that view's epoch is at least
    /// `min_epoch`. In epoch 0, the members are simply the nodes in `--nodes`.
    pub(crate) fn is_listed(&self, min_epoch: u64) -> bool {
        let view = self.members().view();
        view.epoch() >= min_epoch && view.members().any(|(id, _)| id == self.id())
    }

    /// Returns whether the node is a current or joining member in `view`.
    fn is_in(&self, view: &View) -> bool {
        view.members().chain(view.next_members()).any(|(id, _)| id == self.id())
    }

    /// Records the progress of the comparison with a peer. Pass `None` when it has finished.
    pub(crate) fn set_comparison(&self, comparison: Option<Comparison>) {
        *self.inner.comparison.lock().unwrap_or_else(PoisonError::into_inner) = comparison;
    }

    /// Stores newer entries from another node, and adopts its generation if it is higher.
    pub(crate) async fn copy(&self, part: Part) -> Result<(), Status> {
        self.check_generation(part.generation).await?;
        let _room = self.reserve_room(&part.entries, false)?;
        self.inner.copied.fetch_add(part.entries.len() as u64, Relaxed);

        let copied = self.inner.disk.write(move |disk| {
            tables::raise(disk, GENERATION, part.generation)?;
            tables::put(disk, &part.entries, part.generation)
        });
        in_time(copied.await?)
    }

    /// Reserves disk space for `entries`, or rejects them if there is not enough. Deletions need no space. If
    /// the database file is missing, only urgent writes are accepted, because taking a backup may require
    /// those writes.
    fn reserve_room(&self, entries: &[Entry], is_urgent: bool) -> Result<Reservation, Status> {
        if !is_urgent {
            self.disk()
                .monitor()
                .check_present()
                .map_err(|reason| Status::unavailable(reason).without_effect())?;
        }

        let bytes =
            entries.iter().filter_map(|entry| Some(entry.key.len() + entry.value.as_ref()?.len())).sum();
        self.disk()
            .monitor()
            .admit(bytes, is_urgent)
            .map_err(|full| Status::resource_exhausted(full.to_string()))
    }

    /// Returns the node's status.
    pub(crate) fn status(&self) -> Result<NodeStatus, Status> {
        let Inner { id, disk, members, comparison, reads, writes, copied, .. } = &*self.inner;
        let (keys, deleted) = disk.read(|disk| tables::count(disk, DELETED))?;
        let generation = disk.read(|disk| tables::number(disk, GENERATION))?;

        let nodes = members.configuration();
        let peers = nodes.iter().filter(|node| node.id() != *id).map(|peer| {
            let (_, hints) = disk.read(|disk| tables::count(disk, &missed_by(peer.id().get())))?;
            Ok(PeerStatus { node: peer.id().get(), connected: peer.is_connected(), hints })
        });

        Ok(NodeStatus {
            node: id.get(),
            ready: self.is_member(),
            keys,
            deleted,
            reads: reads.load(Relaxed),
            writes: writes.load(Relaxed),
            syncs: disk.syncs(),
            copied: copied.load(Relaxed),
            comparison: *comparison.lock().unwrap_or_else(PoisonError::into_inner),
            peers: peers.collect::<Result<_, Status>>()?,
            epoch: members.view().epoch(),
            generation,
        })
    }

    /// Waits until this node is ready and has verified its [`checkpoints`], so that a store that is starting
    /// up delays clients instead of rejecting them. There is no epoch check here, because the membership
    /// service rejects requests from other epochs.
    async fn wait_until_serving(&self, ctx: &ServerContext) -> Result<(), Status> {
        let mut ready = self.ready();
        if *ready.borrow() && self.inner.checkpoints.is_current() {
            return Ok(());
        }

        // Requests may be reordered here, which is safe because their versions determine the outcome.
        ctx.release();

        // Leave time for the reply to reach the caller before its deadline.
        let patience = ctx.remaining().map_or(PATIENCE, |remaining| remaining * 9 / 10);
        let serving = async {
            // This cannot fail, because `self` holds the sender.
            let _ = ready.wait_for(|ready| *ready).await;
            self.check_current().await
        };
        timeout(patience, serving).await.unwrap_or_else(|_| {
            let reason = self.disk().setup().check().err();
            let reason = reason.unwrap_or_else(|| format!("node {} is not ready yet", self.id()));
            Err(Status::unavailable(reason).without_effect())
        })
    }
}

/// Stores the membership state in the same file as the data, so that a node never has one without the other.
impl Storage for Replica {
    fn load(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.disk().read(|disk| tables::message(disk, MEMBERSHIP)).map_err(io_error)
    }

    fn save(&mut self, state: &[u8]) -> io::Result<()> {
        let founders: Option<Founders> =
            self.disk().read(|disk| tables::message(disk, FOUNDERS)).map_err(io_error)?;
        // The first save holds the initial view, or the cluster id of a single-node store.
        let is_first = !self.inner.is_open.load(Relaxed);
        if !is_first && founders.is_none_or(|founders| !founders.missing().is_empty()) {
            // The node may have lost its disk, along with its earlier promises.
            return Err(io::Error::other("the store's other initial members are not known yet"));
        }

        // `members` already has the new view. If this node is no longer in it, the node misses all writes
        // from now on, and must copy all keys again before it can rejoin.
        let is_out = !self.is_in(&self.members().view());

        let is_change = !is_first && self.load()?.is_none_or(|saved| saved != state);
        let state = state.to_vec();
        let saved = self.disk().write_now(move |disk| {
            tables::set_message(disk, MEMBERSHIP, &state)?;
            if is_change {
                tables::count_change(disk)?;
            }
            if is_out { tables::set(disk, READY, 0) } else { Ok(()) }
        });

        saved.map_err(io_error)?;
        if is_out {
            self.set_ready(false);
        }
        Ok(())
    }

    fn may_block(&self) -> bool {
        self.disk().may_block()
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn io_error(status: Status) -> io::Error {
    io::Error::other(status.message())
}

impl Registers for Replica {
    async fn read(&self, ctx: &ServerContext, request: ReadRequest) -> Result<Held, Status> {
        self.wait_until_serving(ctx).await?;
        // Only a put asks for just the version, from which it derives its own.
        if request.version_only {
            self.note_change();
        }

        self.inner.reads.fetch_add(1, Relaxed);
        self.inner.disk.read(|disk| tables::get(disk, &request.key, !request.version_only))
    }

    async fn write(&self, ctx: &ServerContext, request: WriteRequest) -> Result<(), Status> {
        self.wait_until_serving(ctx).await?;
        request.entries.iter().try_for_each(validate)?;
        if request.entries.iter().any(|entry| entry.value.is_none()) {
            self.note_change();
        }

        let is_write_back = ctx.metadata().contains_key(WRITE_BACK);
        let _room = self.reserve_room(&request.entries, is_write_back)?;

        self.inner.writes.fetch_add(request.entries.len() as u64, Relaxed);
        let written =
            self.inner.disk.write(move |disk| tables::put(disk, &request.entries, request.generation));
        in_time(written.await?)
    }

    async fn list(&self, ctx: &ServerContext, range: Range) -> Result<Part, Status> {
        self.wait_until_serving(ctx).await?;
        self.inner.reads.fetch_add(1, Relaxed);
        self.inner.disk.read(|disk| tables::newer(disk, &range, &[]))
    }

    async fn hint(&self, _: &ServerContext, request: HintRequest) -> Result<(), Status> {
        request.entries.iter().try_for_each(validate)?;

        let own = self.id();
        let members = self.members().clone();
        let add = move |disk: &redb::WriteTransaction| {
            // Check membership inside the transaction, because a node's hints are deleted when it leaves.
            let nodes = members.configuration();
            let mut missed = request.nodes.iter().filter(|node| nodes.contains(**node) && own != **node);
            missed.try_for_each(|node| tables::add(disk, &missed_by(*node), &request.entries))
        };

        self.inner.disk.write(add).await?;
        self.inner.hints.send_replace(());
        Ok(())
    }

    async fn digest(&self, ctx: &ServerContext, range: Range) -> Result<DigestReply, Status> {
        self.wait_until_serving(ctx).await?;

        self.inner.disk.read(|disk| {
            let mut hash = EMPTY;
            let mut room = Room::default();
            let has_more = tables::visit(disk, &range, |key, version, value| {
                hash = add_entry(hash, key, version);
                Ok(room.take(key, value.map(Value::length)))
            })?;

            // If the range exceeds one page, invert the hash so that it never matches the caller's hash.
            let hash = if has_more { !hash } else { hash };
            let (keys, _) = tables::count(disk, DELETED)?;
            Ok(DigestReply { hash, keys, generation: tables::number(disk, GENERATION)? })
        })
    }

    async fn newer(&self, ctx: &ServerContext, request: NewerRequest) -> Result<Part, Status> {
        self.wait_until_serving(ctx).await?;
        self.inner.disk.read(|disk| tables::newer(disk, &request.range.unwrap_or_default(), &request.known))
    }

    async fn catch_up(&self, ctx: &ServerContext, request: CatchUpRequest) -> Result<(), Status> {
        // Check for a rollback first, because the copy assumes that this node still has every write that it
        // acknowledged.
        self.check_current().await?;

        let generation = request.generation;
        let begin = move |disk: &redb::WriteTransaction| {
            if tables::raise(disk, READY, 0)? == 0 {
                // Discard any entries from when this node was last a member. Their keys may since have been
                // deleted, and the tombstones removed.
                tables::clear(disk)?;
                tables::raise(disk, GENERATION, generation)?;
                tables::set(disk, READY, 1)?;
            }
            Ok(())
        };
        self.inner.disk.write(begin).await?;
        self.set_ready(true);

        // The node cannot take part in a later change until this handler returns, so stop copying once the
        // current change is completed or undone.
        let mut views = self.members().changes();
        let is_ongoing = |view: View| view.is_changing() && self.is_in(&view);
        tokio::select! {
            biased;
            copied = copy_from_members(self, &request.sources) => copied,
            () = ctx.cancelled() => Err(Status::cancelled("the caller is no longer waiting for the copy")),
            () = async { while views.next().await.is_some_and(is_ongoing) {} } => {
                Err(Status::aborted("the membership change is no longer in progress"))
            }
        }
    }

    async fn founding(&self, _: &ServerContext, (): ()) -> Result<Founders, Status> {
        Ok(self.inner.disk.read(|disk| tables::message(disk, FOUNDERS))?.unwrap_or_default())
    }

    async fn collect(&self, ctx: &ServerContext, request: CollectRequest) -> Result<CollectReply, Status> {
        self.wait_until_serving(ctx).await?;
        self.check_generation(request.generation).await?;
        self.inner.disk.write(move |disk| tables::collect(disk, &request)).await
    }

    async fn report(&self, _: &ServerContext, (): ()) -> Result<NodeStatus, Status> {
        self.disk().monitor().check().map_err(|reason| Status::unavailable(reason).without_effect())?;
        self.status()
    }
}

/// Returns an error if a write was not stored because its entries were read too long ago. See
/// [`collect`](crate::collect).
fn in_time(stored: bool) -> Result<(), Status> {
    if stored { Ok(()) } else { Err(Status::aborted("the write has expired: it started too long ago")) }
}

/// Rejects entries that are invalid or too long for a message.
fn validate(entry: &Entry) -> Result<(), Status> {
    let key = entry.key.len();
    let value = entry.value.as_ref().map_or(0, Bytes::len);

    if entry.version.is_none() {
        return Err(Status::invalid_argument("an entry has no version"));
    }
    if key > MAX_KEY || value > MAX_VALUE {
        return Err(Status::out_of_range(format!(
            "a key of {key} bytes with a value of {value} bytes is too long: the limits are {MAX_KEY} and {MAX_VALUE} bytes"
        )));
    }
    Ok(())
}
