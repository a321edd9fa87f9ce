//! One connection to each address, shared by all groups.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gorums::{Backoff, Configuration, ConfigurationBuilder, Node, NodeId};
use openraft::RaftTypeConfig;
use openraft::errors::Unreachable;
use tokio::time::Instant;

use super::progress::Progress;

/// A peer that is back should hear from its leaders before it starts elections.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_millis(500) };
/// openraft makes a new client for each vote, so a connection has to outlive its clients.
const KEPT_UNUSED: Duration = Duration::from_secs(60);
/// How long a connection may fail before its address is dialled with another id.
const TRIAL: Duration = Duration::from_secs(1);
/// Messages are not made smaller than this: their headers have to fit, too.
const SMALLEST_MESSAGE: usize = 256;

pub(super) struct Connections {
    options: Box<dyn Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync>,
    /// Each connection, with the time of its last use.
    by_address: Mutex<HashMap<String, (Arc<Connection>, Instant)>>,
}

/// The connection to an address, and what is known of it.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) node: Node,
    pub(super) progress: Progress,
    /// The shortest message that either end has refused as too long. The peer does not announce its limit.
    too_long: AtomicUsize,
    created: Instant,
}

impl Connections {
    pub(super) fn new(
        options: impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + 'static,
    ) -> Self {
        Self { options: Box::new(options), by_address: Mutex::default() }
    }

    /// The connection to an address, which connects when it is first called. If the peer's certificate names a node, that
    /// has to be `id`.
    pub(super) fn to<C: RaftTypeConfig>(
        &self,
        id: NodeId,
        address: &str,
    ) -> Result<Arc<Connection>, Unreachable<C>> {
        if let Some(known) = self.known(address).filter(|known| known.suits(id)) {
            return Ok(known);
        }
        let (node, now) = (self.node(id, address)?, Instant::now());
        let (progress, too_long) = (Progress::default(), AtomicUsize::new(usize::MAX));
        let new = Arc::new(Connection { node, progress, too_long, created: now });
        let mut by_address = self.lock();
        let (connection, _) = by_address.entry(address.to_owned()).or_insert_with(|| (new.clone(), now));
        // Another group may have been faster.
        if !connection.suits(id) {
            *connection = new;
        }
        Ok(connection.clone())
    }

    fn node<C: RaftTypeConfig>(&self, id: NodeId, address: &str) -> Result<Node, Unreachable<C>> {
        // `node(id, ..)` would also require this id of the gorums server, which may have another one. `nodes` requires
        // none, and continues after the highest id. The node before is dropped unused, so it is never dialled.
        let before = NodeId::new(id.get() - 1).map(|before| (before, "unused.invalid:1"));
        let builder = Configuration::builder().backoff(BACKOFF).node_map(before).nodes([address]);
        // The pipeline limits the calls in flight.
        let configuration = (self.options)(builder).admission_control(false).connect_lazy();
        let configuration = configuration.map_err(|error| Unreachable::new(&error))?;
        let node =
            configuration.node(id).filter(|_| configuration.len() == 1 + usize::from(before.is_some()));
        node.cloned()
            .ok_or_else(|| Unreachable::from_string("the options of `with_connections` must not add nodes"))
    }

    /// Looks a connection up, and closes those that are no longer used.
    fn known(&self, address: &str) -> Option<Arc<Connection>> {
        let (now, mut by_address) = (Instant::now(), self.lock());
        by_address.retain(|known, (connection, last_used)| {
            if known == address || Arc::strong_count(connection) > 1 {
                *last_used = now;
            }
            now.saturating_duration_since(*last_used) < KEPT_UNUSED
        });
        by_address.get(address).map(|(connection, _)| connection.clone())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, (Arc<Connection>, Instant)>> {
        self.by_address.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Whether calls to node `id` should use this connection. A process may have another id in each group, so it need not
    /// have been dialled with `id`. But one that fails may do so because it expects the certificate of another node.
    fn suits(&self, id: NodeId) -> bool {
        self.node.id() == id
            || self.node.is_connected()
            || self.node.connect_error().is_none()
            || self.created.elapsed() < TRIAL
    }

    /// Whether a message of this size may be within the limits of both ends.
    pub(super) fn may_fit(&self, size: usize) -> bool {
        size < self.too_long.load(Relaxed)
    }

    /// The size for batches and chunks. It halves with each refusal, until they fit.
    pub(super) fn safe_size(&self) -> usize {
        self.too_long.load(Relaxed) / 2
    }

    /// Notes that a message was too long. Returns whether later ones will be shorter.
    pub(super) fn record_too_long(&self, size: usize) -> bool {
        let size = size.max(SMALLEST_MESSAGE);
        let is_news = self.too_long.fetch_min(size, Relaxed) > size;
        if is_news {
            let address = self.node.address();
            tracing::info!(
                "{size} bytes exceed `max_message_size` here or at {address}: sending shorter messages"
            );
        }
        is_news
    }
}
