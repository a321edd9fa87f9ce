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
const EVICTION_RATIO: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct StreamId {
    pub(super) peer: PeerId,
    number: u64,
}

#[derive(Default)]
pub(super) struct Accounts {
    limits: Limits,
    peers: BTreeMap<PeerId, Box<Account>>,
    /// The nodes that have left the committee, and the refusal for each.
    former_members: BTreeMap<NodeId, Status>,
    /// The bytes of memory that all peers hold together.
    memory: usize,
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
    memory: usize,
    /// The start and the length of the last ban.
    ban: Option<(Instant, Duration)>,
    requests: Bucket,
    bytes: Bucket,
    refusal_bucket: Bucket,
}

struct Stream {
    revocation: Revocation,
    connection: Option<ConnectionId>,
    memory: usize,
}

impl Accounts {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub(super) fn memory(&self) -> usize {
        self.memory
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
        self.prune(now);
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
        streams.insert(self.streams_opened, Stream { revocation: revocation.clone(), connection, memory: 0 });
        Ok((StreamId { peer, number: self.streams_opened }, revocation))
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
        debug_assert!(stream.is_none_or(|stream| stream.memory == 0), "a charge has outlived its permit");
        if account.is_unused(now) {
            self.peers.remove(&id.peer);
        }
    }

    /// Revokes all streams of a peer. Their memory counts as free at once, so that no other peer is evicted for it.
    pub(super) fn revoke(&mut self, peer: PeerId, reason: &Status) {
        let Some(account) = self.peers.get_mut(&peer) else { return };
        for stream in mem::take(&mut account.streams).into_values() {
            account.memory -= stream.memory;
            self.memory -= stream.memory;
            self.pending_revocations.push((stream.revocation, reason.clone()));
        }
    }

    /// Bans a peer, and revokes its streams. The ban replaces any earlier one, so a duration of zero lifts a ban.
    pub(super) fn ban(&mut self, peer: PeerId, duration: Duration, now: Instant) {
        self.prune(now);
        self.peers.entry(peer).or_default().ban = Some((now, duration));
        if let Err(reason) = self.check_peer_allowed(peer, now) {
            self.revoke(peer, &reason);
        }
    }

    pub(super) fn change_committee(
        &mut self,
        left: Vec<(NodeId, Status)>,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        self.former_members.retain(|id, _| !is_member(*id));
        for (id, reason) in left {
            self.revoke(id.into(), &reason);
            self.former_members.entry(id).or_insert(reason);
        }
    }

    /// Counts a request, or refuses it.
    pub(super) fn admit_request(&mut self, peer: PeerId, size: usize, now: Instant) -> Result<(), Status> {
        let exceeded = self.limits.memory.filter(|limit| !self.make_room(peer, size, *limit));
        let account = self.peers.entry(peer).or_default();
        let reason = if let Some(limit) = exceeded {
            format!(
                "{peer} would exceed its share of the `max_peer_memory` of {limit} bytes; send less at a time"
            )
        } else if let Some(rate) = self.limits.per_peer.requests
            && !account.requests.try_take(rate, now)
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
            self.peers.entry(peer).or_default().bytes.take(bytes as u64, rate, now);
        }
    }

    /// The time until the streams of a peer may be read again.
    pub(super) fn read_delay(&self, peer: PeerId, now: Instant) -> Duration {
        self.peers.get(&peer).map_or(Duration::ZERO, |account| {
            account.bytes.time_until_debt_repaid(now).max(account.refusal_bucket.time_until_debt_repaid(now))
        })
    }

    /// Records that a charge has changed its size. Replies and parts of messages cannot be refused, so if they exceed the
    /// limit, peers are disconnected.
    pub(super) fn resize_memory_charge(
        &mut self,
        id: StreamId,
        held: MemoryHolder,
        before: usize,
        after: usize,
    ) {
        let account = self.peers.entry(id.peer).or_default();
        if let MemoryHolder::ByStream = held {
            let Some(stream) = account.streams.get_mut(&id.number) else { return };
            stream.memory = stream.memory - before + after;
        }
        account.memory = account.memory - before + after;
        self.memory = self.memory - before + after;
        while let Some(limit) = self.limits.memory.filter(|limit| self.memory > *limit)
            && let Some(peer) = self.largest_holder()
        {
            self.evict(peer, limit);
        }
    }

    /// Returns whether a peer may hold `size` more bytes, and may evict the largest holder to make room. A peer may
    /// hold only as much as is still free, which leaves memory for smaller peers. Replies and partial messages cannot
    /// be refused and may use up that reserve, so their holder can be evicted.
    fn make_room(&mut self, peer: PeerId, size: usize, limit: usize) -> bool {
        let needed = self.peers.get(&peer).map_or(0, |account| account.memory) + size;
        while needed > limit.saturating_sub(self.memory + size) {
            let Some(largest) = self.largest_holder() else { return false };
            // Nodes have priority over clients: even a client with little memory can be evicted for a node that is not
            // using much.
            let has_priority = matches!((peer, largest), (PeerId::Node(_), PeerId::Client(_)));
            let held = if has_priority { limit } else { self.peers[&largest].memory };
            if needed >= held / EVICTION_RATIO {
                return false;
            }
            self.evict(largest, limit);
        }
        true
    }

    fn evict(&mut self, peer: PeerId, limit: usize) {
        let reason = format!(
            "{peer} was disconnected, because it held the most when the `max_peer_memory` of {limit} bytes ran out"
        );
        self.revoke(peer, &Status::resource_exhausted(reason));
    }

    /// The connected peer that holds the most memory. If clients together hold more than nodes, returns the largest
    /// client, so that many small clients cannot get a node evicted.
    fn largest_holder(&self) -> Option<PeerId> {
        let is_client = |peer: &PeerId| matches!(peer, PeerId::Client(_));
        let clients = self.peers.iter().filter(|(peer, _)| is_client(peer));
        let clients_first = clients.map(|(_, account)| account.memory).sum::<usize>() > self.memory / 2;
        let connected = self.peers.iter().filter(|(_, account)| !account.streams.is_empty());
        connected
            .max_by_key(|(peer, account)| (clients_first && is_client(peer), account.memory))
            .map(|(peer, _)| *peer)
    }

    fn prune(&mut self, now: Instant) {
        if self.peers.len() > self.prune_threshold {
            self.peers.retain(|_, account| !account.is_unused(now));
            self.prune_threshold = 2 * self.peers.len();
        }
    }
}

impl Account {
    fn remaining_ban(&self, now: Instant) -> Option<Duration> {
        let (start, length) = self.ban?;
        Some(length.saturating_sub(now - start)).filter(|left| !left.is_zero())
    }

    /// Whether the account can be removed: it has no streams, memory or ban, and its token buckets are full.
    fn is_unused(&self, now: Instant) -> bool {
        self.streams.is_empty()
            && self.memory == 0
            && self.remaining_ban(now).is_none()
            && [self.requests, self.bytes, self.refusal_bucket]
                .iter()
                .all(|bucket| bucket.time_to_fill(now).is_zero())
    }
}
