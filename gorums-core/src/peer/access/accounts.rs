//! Tracks each peer's streams, rates, memory and bans. This module is pure: the caller passes in the time and
//! wakes revoked streams.
//!
//! A peer's memory is the encoded size of its received data, queued requests, the requests of running
//! handlers, unread uploads and unsent replies, plus 1 KiB per request and 32 KiB per stream. A compressed
//! request counts at its full size once its handler starts; a custom codec reports that size with
//! `DECOMPRESSED_LEN`. While `bytes_per_second` throttles a message, it counts up to twice, because both the
//! throttle and the reassembly buffer hold memory for it.
//!
//! The largest holder is disconnected when the limit is exceeded. It is also disconnected when another peer's
//! request does not fit, if it holds over eight times the memory that the other peer needs.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::mem;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use crate::id::NodeId;
use crate::peer::access::holders::{Holders, Holding};
use crate::peer::access::rates::Rates;
use crate::peer::access::{ConnectionId, Counts, Limits, MemoryHolder, PeerId};
use crate::transport::Revocation;
use crate::util::ordered::OrderedMap;

/// To make room for one peer's request, another peer is evicted only if it holds this many times as much
/// memory. Otherwise the request is rejected, which leaves calls in flight unaffected.
const MIN_MEMORY_RATIO_FOR_EVICTION: usize = 8;

/// The accounts table never shrinks below this capacity. Each plain gRPC call opens and closes a stream, so
/// the table could otherwise be reallocated for every call.
const MIN_CAPACITY: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct StreamId {
    pub(super) peer: PeerId,
    number: u64,
}

#[derive(Default)]
pub(super) struct Accounts {
    limits: Limits,
    /// The iteration order is random, so nothing may depend on it.
    peers: HashMap<PeerId, Box<Account>>,
    /// The nodes that have left the committee, each with the reason given when its streams are rejected.
    former_members: OrderedMap<NodeId, String>,
    /// The peers behind the ids that the server has assigned to clients, keyed by id and stream number.
    clients: OrderedMap<(NodeId, u64), PeerId>,
    holders: Holders,
    pub(super) counts: Counts,
    streams_opened: u64,
    /// Unused accounts are removed when there are more accounts than this.
    prune_threshold: usize,
    pub(super) pending_revocations: Vec<(Revocation, Status)>,
}

/// The resource usage of one peer. It is kept after a disconnect while a ban or rate limit is in effect, so
/// that reconnecting resets no limit.
#[derive(Default)]
struct Account {
    /// The streams that have not been revoked, keyed by stream number.
    streams: OrderedMap<u64, Stream>,
    /// The number of these streams on each accepted connection. Empty unless connections are limited.
    connections: HashMap<ConnectionId, usize>,
    /// The bytes of memory that the peer's streams and running handlers hold.
    memory_bytes: usize,
    /// The start time and duration of the most recent ban.
    ban_start_and_duration: Option<(Instant, Duration)>,
    /// The client ids by which the ban was issued, so that they can lift it after the clients are gone.
    banned_clients: Vec<NodeId>,
    rates: Rates,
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
        self.holders.total_bytes()
    }

    #[cfg(feature = "metrics-0-25")]
    pub(super) fn banned_peers(&self, now: Instant) -> usize {
        self.peers.values().filter_map(|account| account.remaining_ban(now)).count()
    }

    /// Fails if the peer is banned, or has left the committee.
    pub(super) fn check_peer_allowed(&self, peer: PeerId, now: Instant) -> Result<(), Status> {
        if let PeerId::Node(id) = peer
            && let Some(refusal) = self.former_members.get(&id)
        {
            return Err(Status::permission_denied(refusal));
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
        self.prune_if_doubled(now);

        let connection = connection.filter(|_| self.limits.per_peer.connections.is_some());
        if let Some((limit, connection)) = self.limits.per_peer.connections.zip(connection)
            && let Some(Account { connections, .. }) = self.peers.get(&peer).map(Box::as_ref)
            && connections.len() >= limit
            && !connections.contains_key(&connection)
        {
            return Err(Status::resource_exhausted(format!(
                "{peer} has reached its limit of {limit} connections; close one, or raise the server's `peer_limits`"
            )));
        }

        self.streams_opened += 1;
        let number = self.streams_opened;
        let revocation = Revocation::default();
        self.change(peer, |account| account.add_stream(number, &revocation, connection));
        Ok((StreamId { peer, number }, revocation))
    }

    /// Registers an open stream under another node as well, so that it is revoked along with that node's
    /// streams. The alias does not count towards that node's limits. Fails if the node is banned.
    pub(super) fn open_alias(
        &mut self,
        id: StreamId,
        node: NodeId,
        revocation: &Revocation,
        now: Instant,
    ) -> Result<StreamId, Status> {
        let peer = node.into();
        self.check_ban(peer, now)?;
        self.change(peer, |account| account.add_stream(id.number, revocation, None));
        Ok(StreamId { peer, ..id })
    }

    pub(super) fn add_client(&mut self, client: NodeId, stream: StreamId) {
        self.clients.insert((client, stream.number), stream.peer);
    }

    pub(super) fn remove_client(&mut self, client: NodeId, stream: StreamId) {
        self.clients.remove(&(client, stream.number));
    }

    /// Returns the peer that a client id stands for, if that client is connected or banned. A connected node
    /// whose certificate happens to have the same id takes precedence.
    pub(super) fn peer_of_client(&self, client: NodeId) -> Option<PeerId> {
        if self.peers.get(&client.into()).is_some_and(|node| !node.streams.is_empty()) {
            return Some(client.into());
        }

        let connected = self.clients.iter_from((client, 0)).next().filter(|((id, _), _)| *id == client);
        let banned = || self.peers.iter().find(|(_, account)| account.banned_clients.contains(&client));
        connected.map(|(_, peer)| *peer).or_else(|| banned().map(|(peer, _)| *peer))
    }

    pub(super) fn stop_counting_connection(&mut self, id: StreamId) {
        if let Some(account) = self.peers.get_mut(&id.peer) {
            let connection = account.streams.get_mut(&id.number).and_then(|stream| stream.connection.take());
            account.uncount(connection);
        }
    }

    /// Removes a stream. Returns whether the account is kept even though it has no streams left.
    pub(super) fn close_stream(&mut self, id: StreamId, now: Instant) -> bool {
        let (is_departed, is_unused) = self.change(id.peer, |account| {
            account.remove_stream(id.number);
            (account.is_departed(), account.is_unused(now))
        });

        if is_unused {
            self.peers.remove(&id.peer);
            self.peers.shrink_to(MIN_CAPACITY.max(2 * self.peers.len()));
        }
        is_departed && !is_unused
    }

    /// Revokes all of a peer's streams. Their memory counts as free immediately, so that no other peer is
    /// evicted because of it.
    pub(super) fn revoke(&mut self, peer: PeerId, reason: &Status) {
        if !self.peers.contains_key(&peer) {
            return;
        }

        let streams = self.change(peer, |account| {
            account.connections.clear();
            account.memory_bytes -= account.streams.values().map(|stream| stream.memory_bytes).sum::<usize>();
            mem::take(&mut account.streams)
        });

        for stream in streams.values() {
            self.pending_revocations.push((stream.revocation.clone(), reason.clone()));
        }
    }

    /// Bans a peer, and revokes its streams. The ban replaces any earlier one, so a duration of zero lifts a
    /// ban. If the user named the peer by a `client` id, that id keeps standing for the peer.
    pub(super) fn ban(&mut self, peer: PeerId, client: Option<NodeId>, duration: Duration, now: Instant) {
        self.prune_if_doubled(now);
        let account = self.peers.entry(peer).or_default();
        if account.remaining_ban(now).is_none() {
            account.banned_clients.clear();
        }
        account.banned_clients.retain(|id| Some(*id) != client);
        account.banned_clients.extend(client);
        account.ban_start_and_duration = Some((now, duration));
        self.counts.bans += u64::from(!duration.is_zero());

        if let Err(reason) = self.check_peer_allowed(peer, now) {
            self.revoke(peer, &reason);
        }
    }

    pub(super) fn change_committee(&mut self, removed_members: Vec<(NodeId, String)>, members: &[NodeId]) {
        for id in members {
            self.former_members.remove(id);
        }
        for (id, reason) in removed_members {
            self.revoke(id.into(), &Status::permission_denied(&reason));
            self.former_members.get_or_insert_with(id, || reason);
        }
    }

    /// Admits a request if it is within the memory limit and the peer's request rate. May disconnect other
    /// peers to free memory.
    pub(super) fn admit_request(
        &mut self,
        peer: PeerId,
        request_bytes: usize,
        now: Instant,
    ) -> Result<(), Status> {
        self.check_memory(peer, request_bytes, now)?;

        if let Some(rate) = self.limits.per_peer.requests
            && !self.peers.entry(peer).or_default().rates.try_request(rate, now)
        {
            let reason = format!(
                "{peer} is over its limit of {rate} requests per second; slow down, or raise the server's \
                 `peer_limits`"
            );
            return Err(self.refuse(peer, reason, now));
        }
        Ok(())
    }

    /// Checks that the peer may hold `bytes` more bytes. May disconnect other peers to free memory.
    pub(super) fn check_memory(&mut self, peer: PeerId, bytes: usize, now: Instant) -> Result<(), Status> {
        if let Some(limit) = self.limits.memory
            && !self.try_make_memory_room(peer, bytes, limit)
        {
            let reason = format!(
                "{peer} would exceed its share of `max_peer_memory` ({limit} bytes); send less data at a time"
            );
            return Err(self.refuse(peer, reason, now));
        }
        Ok(())
    }

    fn refuse(&mut self, peer: PeerId, reason: String, now: Instant) -> Status {
        self.peers.entry(peer).or_default().rates.record_refusal(now);
        self.counts.refused_requests += 1;
        Status::resource_exhausted(reason)
    }

    /// Reserves up to `bytes` for reading. Returns the number of bytes reserved, and the delay before they
    /// may be read.
    pub(super) fn reserve_slice(&mut self, peer: PeerId, bytes: usize, now: Instant) -> (usize, Duration) {
        self.peers.entry(peer).or_default().rates.reserve_slice(bytes, self.limits.per_peer.bytes, now)
    }

    /// Updates the memory that a stream or handler holds. Replies and partial messages cannot be rejected, so
    /// this disconnects peers until the total is within the limit.
    pub(super) fn resize_memory_charge(
        &mut self,
        id: StreamId,
        holder: MemoryHolder,
        old_bytes: usize,
        new_bytes: usize,
    ) {
        self.change(id.peer, |account| {
            if let MemoryHolder::ByStream = holder {
                let Some(stream) = account.streams.get_mut(&id.number) else { return };
                stream.memory_bytes = stream.memory_bytes - old_bytes + new_bytes;
            }
            account.memory_bytes = account.memory_bytes - old_bytes + new_bytes;
        });

        while let Some(limit) = self.limits.memory.filter(|limit| self.memory() > *limit)
            && let Some((_, peer)) = self.holders.eviction_candidate()
        {
            self.disconnect_for_memory(peer, limit);
        }
    }

    /// Returns whether a peer may hold `request_bytes` more bytes, evicting the largest holder if necessary.
    ///
    /// A peer may hold no more memory than remains free afterwards, which leaves a reserve for peers that use
    /// less. Replies and partial messages cannot be rejected, so they may use up that reserve. The peer that
    /// holds them can then be evicted.
    fn try_make_memory_room(&mut self, peer: PeerId, request_bytes: usize, max_peer_memory: usize) -> bool {
        let needed = self.peers.get(&peer).map_or(0, |account| account.memory_bytes) + request_bytes;
        while needed > max_peer_memory.saturating_sub(self.memory() + request_bytes) {
            let Some((held, largest)) = self.holders.eviction_candidate() else { return false };
            // Nodes have priority over clients. To make room for a node that uses little memory, a client can
            // be evicted no matter how little it holds.
            let has_priority = matches!((peer, largest), (PeerId::Node(_), PeerId::Client(_)));
            let held = if has_priority { max_peer_memory } else { held };
            if needed >= held / MIN_MEMORY_RATIO_FOR_EVICTION {
                return false;
            }
            self.disconnect_for_memory(largest, max_peer_memory);
        }
        true
    }

    fn disconnect_for_memory(&mut self, peer: PeerId, max_peer_memory: usize) {
        let reason = format!(
            "{peer} was disconnected because it was using the most memory when `max_peer_memory` \
             ({max_peer_memory} bytes) was exhausted"
        );
        self.revoke(peer, &Status::resource_exhausted(reason));
    }

    /// Applies `change` to an account's streams or memory, and keeps `holders` in sync if memory is limited.
    fn change<T>(&mut self, peer: PeerId, change: impl FnOnce(&mut Account) -> T) -> T {
        let account = self.peers.entry(peer).or_default();
        let before = account.holding();
        let result = change(account);
        if self.limits.memory.is_some() {
            self.holders.replace(peer, before, account.holding());
        }
        result
    }

    /// Removes unused accounts. Returns the earliest time from now at which another departed peer's account
    /// may become unused.
    pub(super) fn prune(&mut self, now: Instant) -> Option<Duration> {
        self.peers.retain(|_, account| !account.is_unused(now));
        self.prune_threshold = 2 * self.peers.len();
        self.peers.shrink_to(self.prune_threshold);

        let departed = self.peers.values().filter(|account| account.is_departed());
        departed.map(|account| account.remaining_ban(now).unwrap_or_default()).min()
    }

    /// Prunes early if the table has doubled, so that a flood of peers cannot grow it without bound between
    /// periodic passes.
    fn prune_if_doubled(&mut self, now: Instant) {
        if self.peers.len() > self.prune_threshold {
            self.prune(now);
        }
    }
}

impl Account {
    fn holding(&self) -> Holding {
        Holding { bytes: self.memory_bytes, is_connected: !self.streams.is_empty() }
    }

    fn add_stream(&mut self, number: u64, revocation: &Revocation, connection: Option<ConnectionId>) {
        self.streams.insert(number, Stream { revocation: revocation.clone(), connection, memory_bytes: 0 });
        if let Some(connection) = connection {
            *self.connections.entry(connection).or_default() += 1;
        }
    }

    fn remove_stream(&mut self, number: u64) {
        if let Some(stream) = self.streams.remove(&number) {
            debug_assert!(stream.memory_bytes == 0, "a removed stream still has memory charged to it");
            self.uncount(stream.connection);
        }
    }

    /// Decrements a connection's stream count, and removes the connection when the count reaches zero.
    fn uncount(&mut self, connection: Option<ConnectionId>) {
        if let Some(connection) = connection
            && let Entry::Occupied(streams) =
                self.connections.entry(connection).and_modify(|count| *count -= 1)
            && *streams.get() == 0
        {
            streams.remove();
        }
    }

    fn remaining_ban(&self, now: Instant) -> Option<Duration> {
        let (start, length) = self.ban_start_and_duration?;
        Some(length.saturating_sub(now - start)).filter(|left| !left.is_zero())
    }

    fn is_departed(&self) -> bool {
        self.streams.is_empty() && self.memory_bytes == 0
    }

    /// Returns whether the account can be removed: it has no streams, memory or ban, and its rate limiters
    /// are idle.
    fn is_unused(&self, now: Instant) -> bool {
        self.is_departed() && self.remaining_ban(now).is_none() && self.rates.is_at_rest(now)
    }
}
