//! A distributed lock with expiry and fencing tokens, on nodes of which a minority may be down.
//!
//! A client holds the lock while a majority has granted it a lease. A holder that pauses can still act after
//! its lease has expired, so the protected resource must check the holder's token with a [`Fence`].
//!
//! A node grants a token only if it is higher than all the node's earlier ones, and saves the token before it
//! replies. Any two majorities share a node, so each holder's token is higher than every earlier holder's.
//! Unlike the leases, this does not depend on clocks.
//!
//! # Example
//!
//! Await [`Client::close`] before the process exits. Dropping the guard only queues an uncancellable unlock,
//! so without `close`, the lock can stay held until its lease expires.
//!
//! ```
//! use std::error::Error;
//! use std::time::Duration;
//!
//! use gorums::Configuration;
//! use protocols::lock::Client;
//!
//! async fn update(client: &Client) -> Result<(), Box<dyn Error>> {
//!     let guard = client.try_acquire(Duration::from_secs(10)).await?;
//!     update_resource(guard.token()).await
//! }
//!
//! async fn run(nodes: Configuration) -> Result<(), Box<dyn Error>> {
//!     let client = Client::new(nodes);
//!     let result = update(&client).await;
//!     client.close().await; // even after an error
//!     result
//! }
//! # async fn update_resource(token: u64) -> Result<(), Box<dyn Error>> {
//! #     Err(format!("token {token}").into())
//! # }
//! # use protocols::lock::{Disk, Grant, LocksServer, Node};
//! # struct Empty;
//! # impl Disk for Empty {
//! #     fn load(&mut self) -> std::io::Result<Option<Grant>> { Ok(None) }
//! #     fn save(&mut self, _: Grant) -> std::io::Result<()> { Ok(()) }
//! # }
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() {
//! # let node = |_| gorums::Server::builder().add_service(LocksServer::new(Node::create(Empty).unwrap()));
//! # let mut cluster = gorums::testing::Cluster::in_memory(3, node).await;
//! # for token in 1..=2 {
//! #     assert_eq!(run(cluster.configuration()).await.unwrap_err().to_string(), format!("token {token}"));
//! # }
//! # }
//! ```
//!
//! # Leases
//!
//! - **Expiry.** The lock of a crashed holder is free again after one lease. To hold it for longer, call
//!   [`Guard::renew`] while [`Guard::remaining`] is still positive. Renewals are never shed, but they can
//!   time out under overload, so choose a lease that lasts several call timeouts.
//! - **Late grants.** A slow node may grant the lock long after `try_acquire` has returned. The guard
//!   releases such grants too, because each node handles `unlock` after `lock`. For this, both calls have the
//!   same order key, and `lock` is not idempotent, retried, staged or parallel.
//! - **Node failures.** Any majority can renew a lease, including nodes that granted the same token to a
//!   rival. The exception is a node that has granted a *higher* token to a failed attempt. It counts as down
//!   for this lease, so one more failure can end the lease. Acquire the lock again in that case.
//! - **Restarts.** A restarted node honours its last grant for one more lease, even if that grant was
//!   released. A node that has lost its [`Disk`] does not start, because it could grant an old token again.
//!
//! # Limitations
//!
//! The nodes serve a single lock, and waiting clients are not served in order. Under heavy contention, most
//! attempts fail, so back off between them.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use gorums::quorum::majority;
use gorums::testing::sim;
use gorums::{Configuration, QuorumCall, QuorumError, Status};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// All calls share this order key, so that each node handles an `unlock` after its `lock`. Keep bulk writes
/// off this key: they could fill a node's backlog.
const LOCKS: u8 = 1;

/// How long an unlock waits for a node, even if the lease is shorter. A node that stalls during `lock` starts
/// its lease late, so it needs the unlock after the holder's own lease has expired.
const MIN_UNLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// A holder treats its lease as expiring early, by `1 / DRIFT_DIVISOR` of its length, in case the nodes'
/// clocks run faster than its own.
const DRIFT_DIVISOR: u32 = 10;

/// One attempt to acquire the lock. Competing attempts may have the same token, but at most one of them wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The fencing token.
    pub token: u64,
    /// The client's id.
    pub client: u64,
    /// Distinguishes the client's attempts, so that a late `unlock` cannot release a later one.
    pub attempt: u64,
    /// How long a node keeps the grant, unless it is renewed.
    pub lease: Duration,
}

impl Grant {
    /// Stands for no grant at all, because token 0 is never granted.
    const NONE: Self = Self { token: 0, client: 0, attempt: 0, lease: Duration::ZERO };
}

/// A node that grants the lock.
#[gorums::service(package = "protocols.lock", codec = "postcard")]
pub trait Locks {
    /// Returns the highest token that the node has granted, or fails if the node is locked.
    #[quorumcall(idempotent)]
    async fn latest_token(&self) -> Result<u64, Status>;

    /// Starts or renews a lease. This method is not `idempotent`: a resent request could run after `unlock`.
    #[quorumcall]
    async fn lock(&self, grant: Grant) -> Result<(), Status>;

    /// Reports that a majority has granted this attempt. A node that went to a losing attempt with the same
    /// token then switches to the winner, so that it can support the winner's renewals.
    #[multicast]
    async fn confirm(&self, _winner: Grant) {}

    /// Ends the lease, if it belongs to this grant.
    #[quorumcall(idempotent)]
    async fn unlock(&self, grant: Grant) -> Result<(), Status>;
}

/// Why the lock was not acquired or renewed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another client holds the lock or is competing for it, or too many nodes are unavailable.
    #[error("the lock was not granted by a majority")]
    NotGranted(#[from] QuorumError),
    /// The nodes took longer to reply than the lease lasts.
    #[error("the lease expired before the nodes replied")]
    Expired,
}

/// Acquires the lock. Several tasks may share a client, and they exclude each other as different clients do.
#[derive(Debug)]
pub struct Client {
    nodes: Configuration,
    id: u64,
    attempts: AtomicU64,
    /// The number of attempts whose unlock a majority has acknowledged.
    releases: AtomicU64,
}

impl Client {
    /// Creates a client with a random id. All clients must use the same nodes.
    pub fn new(nodes: Configuration) -> Self {
        Self { nodes, id: sim::random(..), attempts: AtomicU64::new(0), releases: AtomicU64::new(0) }
    }

    /// Makes one attempt to acquire the lock. If it fails, try again after a random delay. While a node
    /// hangs, an attempt that splits the other nodes' votes lasts until the configuration's timeout.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, any grants are released.
    pub async fn try_acquire(&self, lease: Duration) -> Result<Guard<'_>, Error> {
        let tokens = self.nodes.latest_token().order_key(LOCKS).decide(majority()).await?;
        let token = tokens.into_iter().map(|(_, token)| token).max().unwrap_or(0) + 1;
        let attempt = self.attempts.fetch_add(1, Ordering::Relaxed);

        // Create the guard first, so that it also releases the grants of a failed or cancelled attempt.
        let grant = Grant { token, client: self.id, attempt, lease };
        let mut guard = Guard { client: self, grant, renewed: Instant::now(), is_released: false };
        guard.request_lease().await?;
        Ok(guard)
    }

    /// Waits until a majority has handled the queued unlocks, and closes the configuration. Await this before
    /// the process exits. It cannot be called while a guard exists.
    ///
    /// There is nothing to wait for if every attempt ended with a successful [`Guard::release`]. Otherwise,
    /// this gives up after a minute, or as soon as a majority is down. The remaining nodes get only the
    /// configuration's `drain_timeout`, and a node that misses its unlock stays locked until the lease
    /// expires.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future and exit, a node may stay locked until its lease expires.
    pub async fn close(self) {
        if self.attempts.into_inner() > self.releases.into_inner() {
            // This unlock does nothing but queue behind the earlier ones.
            let call = self.nodes.unlock(Grant::NONE).order_key(LOCKS).essential(true);
            _ = call.timeout(MIN_UNLOCK_TIMEOUT).majority().await;
        }
        self.nodes.close().await;
    }
}

/// A lease on the lock.
///
/// Dropping the guard only queues an unlock, which is lost if the process exits first. Await
/// [`Client::close`] before you exit.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard<'a> {
    client: &'a Client,
    grant: Grant,
    /// When the last successful `lock` call began. Each node started its lease after this time, so it is safe
    /// to measure the lease from here.
    renewed: Instant,
    is_released: bool,
}

impl Guard<'_> {
    /// Returns the fencing token. Send it with every request to the protected resource.
    pub fn token(&self) -> u64 {
        self.grant.token
    }

    /// Returns how much longer the lock is held, or zero if the lease has expired.
    pub fn remaining(&self) -> Duration {
        let trusted = self.grant.lease.saturating_sub(self.grant.lease / DRIFT_DIVISOR);
        trusted.saturating_sub(self.renewed.elapsed())
    }

    /// Restarts the lease, and keeps the token. This always fails once another client has acquired the lock.
    ///
    /// # Cancel safety
    ///
    /// If the call fails or you drop the future, the previous lease still applies.
    pub async fn renew(&mut self) -> Result<(), Error> {
        // If this message is lost, the next renewal repeats it.
        _ = self.client.nodes.confirm(self.grant).order_key(LOCKS).send();
        self.request_lease().await
    }

    /// Releases the lock and, unlike dropping the guard, waits for a majority to reply. Gives up after a
    /// minute, or after one lease if that is longer.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the unlock is still sent.
    pub async fn release(mut self) -> Result<(), QuorumError> {
        let result = self.unlock().majority().await;
        self.is_released = true;
        if result.is_ok() {
            self.client.releases.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    async fn request_lease(&mut self) -> Result<(), Error> {
        let started = Instant::now();
        self.client.nodes.lock(self.grant).order_key(LOCKS).essential(true).majority().await?;

        self.renewed = started;
        if self.remaining().is_zero() { Err(Error::Expired) } else { Ok(()) }
    }

    fn unlock(&self) -> QuorumCall<Grant, ()> {
        // A node that comes back within the timeout still gets the request.
        let call = self.client.nodes.unlock(self.grant).order_key(LOCKS).uncancellable();
        call.wait_for_ready(true).timeout(self.grant.lease.max(MIN_UNLOCK_TIMEOUT))
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        if !self.is_released {
            drop(self.unlock().send());
        }
    }
}

/// Rejects former holders at the protected resource. Check and store it atomically with each operation.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Fence {
    highest: u64,
}

impl Fence {
    /// Admits an operation, unless a later holder has already used the resource.
    pub fn admit(&mut self, token: u64) -> Result<(), Status> {
        if token < self.highest {
            return Err(Status::permission_denied("the lock has since been acquired by another holder"));
        }
        self.highest = token;
        Ok(())
    }
}

/// Stores a node's latest grant, for example in a file. Both methods may block.
pub trait Disk: Send + 'static {
    /// Returns the saved grant, or `None` if the disk is empty.
    fn load(&mut self) -> io::Result<Option<Grant>>;

    /// Atomically replaces the saved grant, and returns when the new one is durable. A call that fails may
    /// still take effect, but never after a later call.
    fn save(&mut self, grant: Grant) -> io::Result<()>;
}

/// A lock server, which implements [`Locks`].
#[derive(Debug)]
pub struct Node<D>(Arc<Mutex<State<D>>>);

impl<D: Disk> Node<D> {
    /// Sets up a node of a new lock, blocking on the disk. Call this once, from a setup step, and call
    /// [`open`](Self::open) at each later start.
    ///
    /// # Errors
    ///
    /// Fails if the disk is not empty.
    pub fn create(mut disk: D) -> io::Result<Self> {
        if disk.load()?.is_some() {
            let message = "the disk already belongs to a lock node; use `Node::open`";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        Self::start(disk, Grant::NONE)
    }

    /// Loads the node's state, blocking on the disk. The node does not know whether its latest grant was
    /// renewed or released before the restart, so it honours that grant for one more lease.
    ///
    /// # Errors
    ///
    /// Fails if the disk is empty.
    pub fn open(mut disk: D) -> io::Result<Self> {
        let Some(latest) = disk.load()? else {
            let message = "the disk is empty; set up a new lock with `Node::create`, but keep a node that \
                           has lost its disk out of service, because it could grant an old token again";
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        };
        Self::start(disk, latest)
    }

    fn start(mut disk: D, latest: Grant) -> io::Result<Self> {
        // Save even a loaded grant, because the previous process may have crashed before its sync.
        disk.save(latest)?;

        let state = State { disk, latest, renewed: Some(Instant::now()) };
        Ok(Self(Arc::new(Mutex::new(state))))
    }

    /// Runs `action` on a thread that may wait for the disk. Dropping the future does not interrupt it.
    async fn with_state<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut State<D>) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let state = self.0.clone();
        let job = spawn_blocking(move || action(&mut state.lock().unwrap_or_else(PoisonError::into_inner)));
        job.await.map_err(|error| Status::internal(error.to_string()))?
    }
}

impl<D: Disk> Locks for Node<D> {
    async fn latest_token(&self) -> Result<u64, Status> {
        self.with_state(|state| state.token_if_free()).await
    }

    async fn lock(&self, grant: Grant) -> Result<(), Status> {
        self.with_state(move |state| state.lock(grant)).await
    }

    async fn confirm(&self, winner: Grant) {
        // If the disk fails, the node keeps rejecting the winner's renewals.
        _ = self.with_state(move |state| state.confirm(winner)).await;
    }

    async fn unlock(&self, grant: Grant) -> Result<(), Status> {
        self.with_state(move |state| {
            if state.latest == grant {
                state.renewed = None;
            }
            Ok(())
        })
        .await
    }
}

#[derive(Debug)]
struct State<D> {
    disk: D,
    /// The grant with the highest token.
    latest: Grant,
    /// When the latest grant's lease was started or renewed, or `None` if the grant was released.
    renewed: Option<Instant>,
}

impl<D: Disk> State<D> {
    fn lock(&mut self, grant: Grant) -> Result<(), Status> {
        let is_renewal = self.latest == grant && self.renewed.is_some();
        if !is_renewal {
            if grant.token <= self.token_if_free()? {
                return Err(Status::aborted("the token is outdated"));
            }
            self.replace(grant)?;
        }

        self.renewed = Some(Instant::now());
        Ok(())
    }

    fn confirm(&mut self, winner: Grant) -> Result<(), Status> {
        // Any other attempt with the same token has lost, and one with a lower token can no longer renew.
        if self.latest != winner && self.latest.token <= winner.token {
            self.replace(winner)?;
            self.renewed = Some(Instant::now());
        }
        Ok(())
    }

    fn replace(&mut self, grant: Grant) -> io::Result<()> {
        // Even a failed save may replace the old grant on the disk, so the old grant must not be renewed.
        self.renewed = None;
        self.disk.save(grant)?;
        self.latest = grant;
        Ok(())
    }

    fn token_if_free(&self) -> Result<u64, Status> {
        if self.renewed.is_some_and(|renewed| renewed.elapsed() < self.latest.lease) {
            return Err(Status::aborted("the lock is held"));
        }
        Ok(self.latest.token)
    }
}
