//! One connection to each address, shared by all groups.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gorums::{Backoff, Configuration, ConfigurationBuilder, Node};
use openraft::RaftTypeConfig;
use openraft::errors::Unreachable;
use tokio::time::Instant;

/// A peer that is back should hear from its leaders before it starts elections.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_millis(500) };
/// openraft makes a new client for each vote, so a connection has to outlive its clients.
const KEPT_UNUSED: Duration = Duration::from_secs(60);

pub(super) struct Connections {
    options: Box<dyn Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync>,
    by_address: Mutex<HashMap<String, Connection>>,
}

struct Connection {
    /// Each client holds a clone.
    node: Arc<Node>,
    last_used: Instant,
}

impl Connections {
    pub(super) fn new(
        options: impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + 'static,
    ) -> Self {
        Self { options: Box::new(options), by_address: Mutex::default() }
    }

    /// The node at an address, which connects when it is first called.
    pub(super) fn node<C: RaftTypeConfig>(&self, address: &str) -> Result<Arc<Node>, Unreachable<C>> {
        if let Some(node) = self.known(address) {
            return Ok(node);
        }
        let builder = (self.options)(Configuration::builder().backoff(BACKOFF).nodes([address]));
        // The pipeline limits the calls in flight.
        let configuration = builder.admission_control(false).connect_lazy();
        let configuration = configuration.map_err(|error| Unreachable::new(&error))?;
        let [node] = configuration.nodes() else {
            return Err(Unreachable::from_string("the options of `with_connections` must not add nodes"));
        };
        let new = Connection { node: Arc::new(node.clone()), last_used: Instant::now() };
        // Another group may have been faster.
        Ok(self.lock().entry(address.to_owned()).or_insert(new).node.clone())
    }

    /// Looks a node up, and closes the connections that are no longer used.
    fn known(&self, address: &str) -> Option<Arc<Node>> {
        let (now, mut by_address) = (Instant::now(), self.lock());
        by_address.retain(|known, connection| {
            if known == address || Arc::strong_count(&connection.node) > 1 {
                connection.last_used = now;
            }
            now.saturating_duration_since(connection.last_used) < KEPT_UNUSED
        });
        by_address.get(address).map(|connection| connection.node.clone())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Connection>> {
        self.by_address.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
