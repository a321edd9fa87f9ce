//! Controls which peers may open streams, and how many resources each may use. A member shares this state
//! between its server and its configuration, because a peer can send requests over either one's connections.
//!
//! Each stream holds a [`Permit`], and ends when the permit is revoked. If no limits are set, messages bypass
//! this module.

mod accounts;
mod bucket;
mod holders;
mod peer;
mod rates;
mod throttle;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use self::accounts::{Accounts, StreamId};
pub(crate) use self::peer::Limits;
pub use self::peer::{PeerId, PeerLimits};
pub(crate) use self::throttle::Throttle;
use crate::id::NodeId;
use crate::transport::Revocation;
use crate::util::sync::{Mutex, MutexGuard};

/// The estimated size in bytes of a request's task and context. It is charged when the request arrives, so
/// that starting the handler cannot exceed the memory limit.
pub(crate) const REQUEST_OVERHEAD: usize = 1 << 10;

/// The minimum time between passes that prune departed peers' accounts, so that the removals are batched.
const PRUNE_PAUSE: Duration = Duration::from_secs(10);

/// Identifies one of a peer's accepted connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ConnectionId {
    /// A connection that this server accepted and numbered itself.
    Own(u64),
    /// A connection accepted by the tonic or axum host server, identified by its remote address.
    #[cfg_attr(not(feature = "_mount"), allow(dead_code))]
    Hosted(SocketAddr),
}

/// The owner of memory that is charged to a peer. The owner determines whether disconnecting the peer frees
/// the memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemoryHolder {
    /// Buffers and waiting requests, which are dropped if the permit is revoked.
    ByStream,
    /// Requests with running handlers, which hold their memory until the handlers return.
    ByHandler,
}

/// Counts of events that have not been published as metrics yet.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) bans: u64,
    pub(crate) refused_requests: u64,
}

#[derive(Default)]
pub(crate) struct Access {
    /// The server's limits on its peers; `None` for a configuration without a server.
    limits: Option<Limits>,
    /// The streams, rates, memory and bans of all peers. If limits are set, every request locks this.
    accounts: Mutex<Accounts>,
    /// Notified when a peer's last stream ends, but its account must be kept because of a ban or rate limit.
    departure: Notify,
}

impl Access {
    pub(crate) fn for_server(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits: Some(limits),
            accounts: Mutex::new(Accounts::new(limits)),
            departure: Notify::new(),
        })
    }

    pub(crate) fn has_server(&self) -> bool {
        self.limits.is_some()
    }

    /// Fails if the peer is banned, or has left the committee.
    pub(crate) fn check_peer_allowed(&self, peer: PeerId) -> Result<(), Status> {
        self.accounts.lock().check_peer_allowed(peer, Instant::now())
    }

    /// Admits a peer's new stream, and returns its permit. `pin` signals when the peer's public key is pinned
    /// or unpinned. `aliases` lists the other nodes that the peer could claim to be; their bans also apply.
    pub(crate) fn admit_stream(
        self: &Arc<Self>,
        peer: PeerId,
        aliases: &[NodeId],
        connection: Option<ConnectionId>,
        pin: Option<Revocation>,
    ) -> Result<Arc<Permit>, Status> {
        let (stream, revocation) = self.accounts.lock().open_stream(peer, connection, Instant::now())?;
        let mut permit = Permit {
            access: self.clone(),
            stream,
            aliases: Vec::new(),
            client_id: OnceLock::new(),
            revocation,
            key_revocation: pin,
        };

        for &node in aliases.iter().filter(|node| PeerId::Node(**node) != peer) {
            let alias = self.accounts.lock().open_alias(stream, node, &permit.revocation, Instant::now());
            permit.aliases.push(alias?);
        }
        Ok(Arc::new(permit))
    }

    pub(crate) fn disconnect(&self, peer: PeerId) {
        let reason = Status::unavailable(format!("{peer} was disconnected deliberately, and may reconnect"));
        self.update(|accounts| accounts.revoke(peer, &reason));
    }

    /// Returns the peer that a client id stands for, if that client is connected or banned.
    pub(crate) fn peer_of_client(&self, client: NodeId) -> Option<PeerId> {
        self.accounts.lock().peer_of_client(client)
    }

    /// Bans a peer. `client` is the client id by which the user named it, if any.
    pub(crate) fn ban(&self, peer: PeerId, client: Option<NodeId>, duration: Duration) {
        self.update(|accounts| accounts.ban(peer, client, duration, Instant::now()));
        self.departure.notify_one();
    }

    /// Removes departed peers' accounts once their bans and rate limits expire. Runs for as long as it is
    /// polled.
    pub(crate) async fn forget_departed_peers(&self) -> Infallible {
        let mut next_expiry = None;
        loop {
            match next_expiry {
                Some(expiry) => _ = timeout(expiry, self.departure.notified()).await,
                None => self.departure.notified().await,
            }

            sleep(PRUNE_PAUSE).await;
            next_expiry = self.accounts.lock().prune(Instant::now());
        }
    }

    /// Disconnects the nodes that have `left` the committee, and rejects their future streams with the given
    /// reasons. Former members that have rejoined are accepted again.
    pub(crate) fn change_committee(&self, left: Vec<(NodeId, String)>, members: &[NodeId]) {
        self.update(|accounts| accounts.change_committee(left, members));
    }

    /// Returns the total memory held by all peers, or 0 if there is no memory limit.
    pub(crate) fn total_memory_bytes(&self) -> usize {
        self.accounts.lock().memory()
    }

    #[cfg(feature = "metrics-0-25")]
    pub(crate) fn banned_peers(&self) -> usize {
        self.accounts.lock().banned_peers(Instant::now())
    }

    #[cfg(feature = "metrics-0-25")]
    pub(crate) fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.accounts.lock().counts)
    }

    /// Applies `change` to the accounts. Any streams that it revokes are woken after the lock is released.
    fn update<T>(&self, change: impl FnOnce(&mut Accounts) -> T) -> T {
        let mut accounts = self.accounts.lock();
        let result = change(&mut accounts);
        unlock_and_revoke(accounts);
        result
    }
}

fn unlock_and_revoke(mut accounts: MutexGuard<'_, Accounts>) {
    let revoked = std::mem::take(&mut accounts.pending_revocations);
    drop(accounts);
    for (revocation, reason) in revoked {
        tracing::debug!(reason = reason.message(), "revoking a stream");
        revocation.revoke(reason);
    }
}

/// A peer's right to use one stream. The permit lives until the stream's last handler returns.
pub(crate) struct Permit {
    access: Arc<Access>,
    stream: StreamId,
    /// This stream's entries in the accounts of the other nodes named in the peer's certificate.
    aliases: Vec<StreamId>,
    /// The id that the server has assigned to the peer, if it is a client that offers services.
    client_id: OnceLock<NodeId>,
    revocation: Revocation,
    key_revocation: Option<Revocation>,
}

impl Permit {
    pub(crate) fn peer(&self) -> PeerId {
        self.stream.peer
    }

    /// Lets the id that the server has assigned to a client stand for this permit's peer.
    pub(crate) fn set_client_id(&self, id: NodeId) {
        if self.client_id.set(id).is_ok() {
            self.access.accounts.lock().add_client(id, self.stream);
        }
    }

    /// Returns whether the stream's messages must be counted against a limit.
    pub(crate) fn is_metered(&self) -> bool {
        self.access.limits.is_some_and(Limits::needs_metering)
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revocation.is_revoked() || self.key_revocation.as_ref().is_some_and(Revocation::is_revoked)
    }

    /// Waits until the permit is revoked, and returns the reason. Cancel safe.
    pub(crate) async fn revoked(&self) -> Status {
        let unpinned = OptionFuture::from(self.key_revocation.as_ref().map(Revocation::revoked));
        tokio::select! {
            biased;
            reason = self.revocation.revoked() => reason,
            Some(reason) = unpinned => reason,
        }
    }

    /// Counts a request of `size` bytes against the peer's limits, or rejects it.
    pub(crate) fn admit_request(&self, size: usize, now: Instant) -> Result<(), Status> {
        self.access.update(|accounts| accounts.admit_request(self.peer(), size + REQUEST_OVERHEAD, now))
    }

    /// Reserves up to `bytes` for reading. Returns the number of bytes reserved, and the delay before they
    /// may be read.
    pub(crate) fn reserve_slice(&self, bytes: usize) -> (usize, Duration) {
        self.access.accounts.lock().reserve_slice(self.peer(), bytes, Instant::now())
    }

    /// Records that the stream has ended, so that it no longer counts towards the connection limit.
    pub(crate) fn stop_counting_connection(&self) {
        self.access.accounts.lock().stop_counting_connection(self.stream);
    }

    /// Charges additional memory for an admitted request, or rejects the request. If there is no memory
    /// limit, returns `None` without calling `measure`.
    pub(crate) fn try_charge_handler(
        self: &Arc<Self>,
        measure: impl FnOnce() -> usize,
    ) -> Result<Option<Charge>, Status> {
        let Some(mut charge) = self.charge_memory(MemoryHolder::ByHandler, 0) else { return Ok(None) };

        // A codec may report any length that the peer declares, so cap it to keep later sums from
        // overflowing.
        let bytes = measure().min(usize::MAX / 2);

        self.access.update(|accounts| accounts.check_memory(self.peer(), bytes, Instant::now()))?;
        charge.set_bytes(bytes);
        Ok(Some(charge))
    }

    /// Charges `bytes` to the peer until the returned guard is dropped. Returns `None` if the server has no
    /// memory limit.
    pub(crate) fn charge_memory(self: &Arc<Self>, holder: MemoryHolder, bytes: usize) -> Option<Charge> {
        self.access.limits?.memory?;
        let mut charge = Charge { permit: self.clone(), holder, bytes: 0 };
        charge.set_bytes(bytes);
        Some(charge)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(&client) = self.client_id.get() {
            self.access.accounts.lock().remove_client(client, self.stream);
        }

        for stream in self.aliases.iter().chain([&self.stream]) {
            if self.access.accounts.lock().close_stream(*stream, Instant::now()) {
                self.access.departure.notify_one();
            }
        }
    }
}

/// A guard that counts memory against a peer until it is dropped.
pub(crate) struct Charge {
    permit: Arc<Permit>,
    holder: MemoryHolder,
    bytes: usize,
}

impl Charge {
    pub(crate) fn set_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.permit.access.update(|accounts| {
                accounts.resize_memory_charge(self.permit.stream, self.holder, before, bytes);
            });
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}
