//! What the server of one node is given.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::certificates::Certificates;
use crate::usage::Counts;

const WORKERS: usize = 4;

/// The options of a server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HostOptions {
    pub(crate) tls: Option<Certificates>,
    pub(crate) metrics: bool,
    #[serde(default)]
    pub(crate) no_lean_frames: bool,
    pub(crate) work: Option<Duration>,
}

/// One node.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) options: HostOptions,
    pub(crate) counts: Arc<Counts>,
    workers: Semaphore,
}

impl Host {
    pub(crate) fn new(options: HostOptions) -> Arc<Self> {
        Arc::new(Self { options, counts: Arc::default(), workers: Semaphore::new(WORKERS) })
    }

    /// The work of one request, if there is any. It is boxed, so that handlers without work stay small.
    pub(crate) fn work(&self) -> Option<impl Future<Output = ()>> {
        let time = self.options.work?;
        Some(Box::pin(async move {
            let _worker = self.workers.acquire().await;
            tokio::time::sleep(time).await;
        }))
    }
}
