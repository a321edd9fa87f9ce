//! A stream's method table, and its most recently used entry.

use std::sync::Arc;

use crate::server::handler::services::Services;
use crate::server::handler::{Handler, Methods};

pub(super) struct MethodCache {
    pub(super) services: Services,
    /// Fetched from `services` when the first request starts.
    pub(super) table: Option<Arc<Methods>>,
    /// The index of the most recently started handler.
    pub(super) last_started: Option<usize>,
}

impl MethodCache {
    pub(super) fn new(services: Services) -> Self {
        Self { services, table: None, last_started: None }
    }

    #[inline]
    pub(super) fn last_handler(&self) -> Option<&Handler> {
        Some(self.table.as_ref()?.handler(self.last_started?))
    }
}
