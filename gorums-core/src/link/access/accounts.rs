//! The streams, rates, memory and bans of each peer. Pure: the time is passed in, and the caller wakes revoked streams.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use crate::id::NodeId;
use crate::link::access::bucket::Bucket;
use crate::link::access::{ConnectionId, Limits, MemoryHolder, PeerId};
use crate::transport::Revocation;

/// How many refusals a peer may cause per second before its streams are read more slowly. A refusal costs about as much
/// as a quick handler.
const REFUSALS_PER_SECOND: u64 = 2_000;
/// To make room for one peer's request, another peer is evicted only if it holds this many times as much memory.
/// Otherwise the request is refused, which fails no call in flight.
const MIN_MEMORY_RATIO_FOR_EVICTION: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct StreamId {
    pub(super) peer: PeerId,
    number: u64,
}

#[derive(Default)]
pub(super) struct Accounts {
    limits: Limits,
    peers: BTreeMap<PeerId, Box<Account>>,
    /// The nodes that have left the committee, each with the error with which its streams are refused.
    former_members: BTreeMap<NodeId, Status>,
    /// The bytes of memory that all peers hold together.
    total_memory_bytes: usize,
    streams_opened: u64,
    /// Unused accounts are removed when there are more accounts than this.
    prune_threshold: usize,
    pending_revocations: Vec<(Revocation, Status)>,
}

/// The resource usage of one peer. It is kept after a disconnect while a ban or rate limit is in effect, so that
/// reconnecting resets no limit.
#[derive(Default)]
struct Account {
    /// The streams that were not revoked, by their numbers.
    streams: BTreeMap<u64, Stream>,
    /// The bytes of memory that the peer's streams and running handlers hold.
    memory_bytes: usize,
    /// The start and the length of the last ban.
    ban_start_and_duration: Option<(Instant, Duration)>,
    request_bucket: Bucket,
    byte_bucket: Bucket,
    refusal_bucket: Bucket,
}

struct Stream {
    revocation: Revocation,
    connection: Option<ConnectionId>,
    memory_bytes: usize,
}

impl Accounts {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub(super) fn memory(&self) -> usize {
        self.total_memory_bytes
    }

    pub(super) fn take_revoked(&mut self) -> Vec<(Revocation, Status)> {
        mem::take(&mut self.pending_revocations)
    }

    /// Fails if the peer is banned, or has left the committee.
    pub(super) fn check_peer_allowed(&self, peer: PeerId, now: Instant) -> Result<(), Status> {
        if let PeerId::Node(id) = peer
            && let Some(refusal) = self.former_members.get(&id)
        {
            return Err(refusal.clone());
        }
        self.check_ban(peer, now)
    }

    fn check_ban(&self, peer: PeerId, now: Instant) -> Result<(), Status> {
        match self.peers.get(&peer).and_then(|account| account.remaining_ban(now)) {
            Some(left) => Err(Status::permission_denied(format!("{peer} is banned for another {left:.1?}"))),
            None => Ok(()),
        }
    }

    pub(super) fn open_stream(
        &mut self,
        peer: PeerId,
        connection: Option<ConnectionId>,
        now: Instant,
    ) -> Result<(StreamId, Revocation), Status> {
        self.check_peer_allowed(peer, now)?;
        self.prune_unused_accounts(now);
        let streams = &mut self.peers.entry(peer).or_default().streams;
        if let Some((limit, connection)) = self.limits.per_peer.connections.zip(connection) {
            let open: BTreeSet<_> = streams.values().filter_map(|stream| stream.connection).collect();
            if open.len() >= limit && !open.contains(&connection) {
                return Err(Status::resource_exhausted(format!(
                    "{peer} has reached its limit of {limit} connections; close one, or raise the server's `peer_limits`"
                )));
            }
        }
        self.streams_opened += 1;
        let revocation = Revocation::default();
        streams.insert(
            self.streams_opened,
            Stream { revocation: revocation.clone(), connection, memory_bytes: 0 },
        );
        Ok((StreamId { peer, number: self.streams_opened }, revocation))
    }

    /// Lists an open stream under another node too, so that it is revoked with that node's streams. It uses none of
    /// that node's limits. Fails if the node is banned.
    pub(super) fn open_alias(
        &mut self,
        id: StreamId,
        node: NodeId,
        revocation: &Revocation,
        now: Instant,
    ) -> Result<StreamId, Status> {
        let peer = node.into();
        self.check_ban(peer, now)?;
        let stream = Stream { revocation: revocation.clone(), connection: None, memory_bytes: 0 };
        self.peers.entry(peer).or_default().streams.insert(id.number, stream);
        Ok(StreamId { peer, ..id })
    }

    pub(super) fn stop_counting_connection(&mut self, id: StreamId) {
        if let Some(stream) =
            self.peers.get_mut(&id.peer).and_then(|account| account.streams.get_mut(&id.number))
        {
            stream.connection = None;
        }
    }

    pub(super) fn close_stream(&mut self, id: StreamId, now: Instant) {
        let Some(account) = self.peers.get_mut(&id.peer) else { return };
        let stream = account.streams.remove(&id.number);
        debug_assert!(
            stream.is_none_or(|stream| stream.memory_bytes == 0),
            "a charge has outlived its permit"
        );
        if account.is_unused(now) {
            self.peers.remove(&id.peer);
        }
    }

    /// Revokes all streams of a peer. Their memory counts as free at once, so that no other peer is evicted for it.
    pub(super) fn revoke(&mut self, peer: PeerId, reason: &Status) {
        let Some(account) = self.peers.get_mut(&peer) else { return };
        for stream in mem::take(&mut account.streams).into_values() {
            account.memory_bytes -= stream.memory_bytes;
            self.total_memory_bytes -= stream.memory_bytes;
            self.pending_revocations.push((stream.revocation, reason.clone()));
        }
    }

    /// Bans a peer, and revokes its streams. The ban replaces any earlier one, so a duration of zero lifts a ban.
    pub(super) fn ban(&mut self, peer: PeerId, duration: Duration, now: Instant) {
        self.prune_unused_accounts(now);
        self.peers.entry(peer).or_default().ban_start_and_duration = Some((now, duration));
        if let Err(reason) = self.check_peer_allowed(peer, now) {
            self.revoke(peer, &reason);
        }
    }

    pub(super) fn change_committee(
        &mut self,
        removed_members: Vec<(NodeId, Status)>,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        self.former_members.retain(|id, _| !is_member(*id));
        for (id, reason) in removed_members {
            self.revoke(id.into(), &reason);
            self.former_members.entry(id).or_insert(reason);
        }
    }

    /// Admits a request if it is within the memory limit and the peer's request rate. May disconnect other peers to
    /// free memory.
    pub(super) fn admit_request(
        &mut self,
        peer: PeerId,
        request_bytes: usize,
        now: Instant,
    ) -> Result<(), Status> {
        let exceeded =
            self.limits.memory.filter(|limit| !self.try_make_memory_room(peer, request_bytes, *limit));
        let account = self.peers.entry(peer).or_default();
        let reason = if let Some(limit) = exceeded {
            format!(
                "{peer} would exceed its share of the `max_peer_memory` of {limit} bytes; send less at a time"
            )
        } else if let Some(rate) = self.limits.per_peer.requests
            && !account.request_bucket.try_take(rate, now)
        {
            format!(
                "{peer} is over its limit of {rate} requests a second; slow down, or raise the server's `peer_limits`"
            )
        } else {
            return Ok(());
        };
        account.refusal_bucket.take(1, REFUSALS_PER_SECOND, now);
        Err(Status::resource_exhausted(reason))
    }

    pub(super) fn record_read(&mut self, peer: PeerId, bytes: usize, now: Instant) {
        if let Some(rate) = self.limits.per_peer.bytes {
            self.peers.entry(peer).or_default().byte_bucket.take(bytes as u64, rate, now);
        }
    }

    /// The time until the streams of a peer may be read again.
    pub(super) fn read_delay(&self, peer: PeerId, now: Instant) -> Duration {
        self.peers.get(&peer).map_or(Duration::ZERO, |account| {
            account
                .byte_bucket
                .time_until_debt_repaid(now)
                .max(account.refusal_bucket.time_until_debt_repaid(now))
        })
    }

    /// Updates the memory that a stream or handler holds. Replies and partial messages cannot be refused, so peers
    /// are disconnected while the total exceeds the limit.
    pub(super) fn resize_memory_charge(
        &mut self,
        id: StreamId,
        holder: MemoryHolder,
        old_bytes: usize,
        new_bytes: usize,
    ) {
        let account = self.peers.entry(id.peer).or_default();
        if let MemoryHolder::ByStream = holder {
            let Some(stream) = account.streams.get_mut(&id.number) else { return };
            stream.memory_bytes = stream.memory_bytes - old_bytes + new_bytes;
        }
        account.memory_bytes = account.memory_bytes - old_bytes + new_bytes;
        self.total_memory_bytes = self.total_memory_bytes - old_bytes + new_bytes;
        while let Some(limit) = self.limits.memory.filter(|limit| self.total_memory_bytes > *limit)
            && let Some(peer) = self.eviction_candidate()
        {
            self.disconnect_for_memory(peer, limit);
        }
    }

    /// Returns whether a peer may hold `request_bytes` more bytes, and may evict the largest holder to make room. A peer may
    /// hold only as much as is still free, which leaves memory for smaller peers. Replies and partial messages cannot
    /// be refused and may use up that reserve, so their holder can be evicted.
    fn try_make_memory_room(&mut self, peer: PeerId, request_bytes: usize, max_peer_memory: usize) -> bool {
        let needed = self.peers.get(&peer).map_or(0, |account| account.memory_bytes) + request_bytes;
        while needed > max_peer_memory.saturating_sub(self.total_memory_bytes + request_bytes) {
            let Some(largest) = self.eviction_candidate() else { return false };
            // Nodes have priority over clients: even a client with little memory can be evicted for a node that is not
            // using much.
            let has_priority = matches!((peer, largest), (PeerId::Node(_), PeerId::Client(_)));
            let held = if has_priority { max_peer_memory } else { self.peers[&largest].memory_bytes };
            if needed >= held / MIN_MEMORY_RATIO_FOR_EVICTION {
                return false;
            }
            self.disconnect_for_memory(largest, max_peer_memory);
        }
        true
    }

    fn disconnect_for_memory(&mut self, peer: PeerId, max_peer_memory: usize) {
        let reason = format!(
            "{peer} was disconnected, because it held the most when the `max_peer_memory` of {max_peer_memory} bytes ran out"
        );
        self.revoke(peer, &Status::resource_exhausted(reason));
    }

    /// The connected peer that holds the most memory. If clients together hold more than nodes, returns the largest
    /// client, so that many small clients cannot get a node evicted.
    fn eviction_candidate(&self) -> Option<PeerId> {
        let is_client = |peer: &PeerId| matches!(peer, PeerId::Client(_));
        let clients = self.peers.iter().filter(|(peer, _)| is_client(peer));
        let clients_first =
            clients.map(|(_, account)| account.memory_bytes).sum::<usize>() > self.total_memory_bytes / 2;
        let connected = self.peers.iter().filter(|(_, account)| !account.streams.is_empty());
        connected
            .max_by_key(|(peer, account)| (clients_first && is_client(peer), account.memory_bytes))
            .map(|(peer, _)| *peer)
    }

    fn prune_unused_accounts(&mut self, now: Instant) {
        if self.peers.len() > self.prune_threshold {
            self.peers.retain(|_, account| !account.is_unused(now));
            self.prune_threshold = 2 * self.peers.len();
        }
    }
}

impl Account {
    fn remaining_ban(&self, now: Instant) -> Option<Duration> {
        let (start, length) = self.ban_start_and_duration?;
        Some(length.saturating_sub(now - start)).filter(|left| !left.is_zero())
    }

    /// Whether the account can be removed: it has no streams, memory or ban, and its token buckets are full.
    fn is_unused(&self, now: Instant) -> bool {
        self.streams.is_empty()
            && self.memory_bytes == 0
            && self.remaining_ban(now).is_none()
            && [self.request_bucket, self.byte_bucket, self.refusal_bucket]
                .iter()
                .all(|bucket| bucket.time_to_fill(now).is_zero())
    }
}
