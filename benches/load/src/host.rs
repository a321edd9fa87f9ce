//! The options and state that every contender's server uses for one node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::certificates::Certificates;
use crate::conditions::CallStyle;
use crate::handler::{Handler, StateOwner, block, compute};
use crate::usage::Counts;

/// How many requests a node can process concurrently with `--work`.
const WORKERS: usize = 4;

/// Server options.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HostOptions {
    pub(crate) tls: Option<Certificates>,
    pub(crate) metrics: bool,
    #[serde(default)]
    pub(crate) sample_histograms: Option<u32>,
    #[serde(default)]
    pub(crate) no_lean_frames: bool,
    pub(crate) work: Option<Duration>,
    #[serde(default)]
    pub(crate) handler: Handler,
    #[serde(default)]
    pub(crate) parallel: bool,
    #[serde(default)]
    pub(crate) style: CallStyle,
    /// The addresses of all nodes, if they call one another.
    #[serde(default)]
    pub(crate) members: Vec<String>,
}

/// The state of one node.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) options: HostOptions,
    pub(crate) counts: Arc<Counts>,
    workers: Semaphore,
    /// Started lazily by the first request, because spawning the task requires a runtime.
    state_owner: OnceLock<StateOwner>,
}

impl Host {
    pub(crate) fn new(options: HostOptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            counts: Arc::default(),
            workers: Semaphore::new(WORKERS),
            state_owner: OnceLock::new(),
        })
    }

    /// Returns whether a client's next request may start while a handler is waiting.
    pub(crate) fn is_concurrent(&self) -> bool {
        self.options.work.is_some() || self.options.handler.is_concurrent()
    }

    /// Counts a unary request, and does the work that precedes its reply.
    pub(crate) async fn handle(&self) {
        self.counts.request();

        let HostOptions { handler, work, .. } = self.options;
        match handler {
            Handler::Echo => {}
            Handler::ComputeAtOnce => compute(),
            Handler::Block => block(),
            _ => self.state_owner.get_or_init(|| StateOwner::start(handler)).ask().await,
        }

        if let Some(time) = work {
            // Box this future so that it does not enlarge handlers that run without `--work`.
            Box::pin(async {
                let _worker = self.workers.acquire().await;
                tokio::time::sleep(time).await;
            })
            .await;
        }
    }
}
