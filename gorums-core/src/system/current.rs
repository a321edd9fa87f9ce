//! A member's current configuration, which is replaced when the committee changes.

use std::sync::{Arc, OnceLock};

use crate::configuration::Configuration;
use crate::id::NodeId;
use crate::link::node::Node;
use crate::util::sync::Mutex;

/// Hands out references to the newest configuration.
///
/// A handler may replace the configuration while the user still holds a reference to an older one. Every
/// configuration that was handed out is therefore kept until `&mut` access proves that no references remain.
pub(crate) struct Current {
    /// The server holds only a weak reference to this, because the configuration refers back to the server.
    pub(super) newest: Arc<Mutex<Configuration>>,
    lent: OnceLock<Box<Lent>>,
    /// Keeps the local node alive, so that calls to it stay in-process if it leaves the committee and later
    /// rejoins.
    _own: Option<Node>,
}

struct Lent {
    configuration: Configuration,
    next: OnceLock<Box<Self>>,
}

impl Current {
    pub(super) fn new(configuration: Configuration, own: NodeId) -> Self {
        Self {
            _own: configuration.node(own).cloned(),
            newest: Arc::new(Mutex::new(configuration)),
            lent: OnceLock::new(),
        }
    }

    pub(super) fn get(&self) -> &Configuration {
        let newest = self.newest.lock();
        let mut slot = &self.lent;
        loop {
            let lent =
                slot.get_or_init(|| Box::new(Lent { configuration: newest.clone(), next: OnceLock::new() }));
            if Arc::ptr_eq(lent.configuration.members(), newest.members()) {
                return &lent.configuration;
            }
            slot = &lent.next;
        }
    }

    /// Drops the configurations that were handed out. It uses a loop, because a recursive drop could overflow
    /// the stack.
    pub(super) fn release(&mut self) {
        while let Some(lent) = self.lent.take() {
            self.lent = lent.next;
        }
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        self.release();
    }
}
