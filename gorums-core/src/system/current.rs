//! The configuration of a member, which a new committee replaces.

use std::sync::{Arc, OnceLock};

use crate::configuration::Configuration;
use crate::id::NodeId;
use crate::link::node::Node;
use crate::util::sync::Mutex;

/// Lends out the newest configuration.
///
/// A handler may replace it while the user still has a reference to an older one. So each configuration that was lent out
/// is kept, until exclusive access shows that there is no such reference.
pub(crate) struct Current {
    /// The server has only a weak reference, because the configuration refers to the server.
    pub(super) newest: Arc<Mutex<Configuration>>,
    lent: OnceLock<Box<Lent>>,
    /// Keeps the own node local, in case it leaves the committee and joins again.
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
        let (newest, mut slot) = (self.newest.lock(), &self.lent);
        loop {
            let lent =
                slot.get_or_init(|| Box::new(Lent { configuration: newest.clone(), next: OnceLock::new() }));
            if Arc::ptr_eq(lent.configuration.members(), newest.members()) {
                return &lent.configuration;
            }
            slot = &lent.next;
        }
    }

    /// Drops the configurations that were lent out, in a loop: recursion could overflow the stack.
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
