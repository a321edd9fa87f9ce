//! Binds a client to one cluster.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use gorums::{ClusterId, Configuration, NodeError, Status};
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::survey::{Finding, survey};
use crate::error::Error;

/// How long the first survey waits for the other nodes after a majority.
const GRACE: Duration = Duration::from_millis(250);
/// The pause after a survey without a result.
const PAUSE: Duration = Duration::from_millis(50);
/// How often a cluster of an earlier release is asked whether it has got an id.
const REFRESH: Duration = Duration::from_secs(1);

/// Binds a configuration to the cluster of its nodes, so that nodes of other clusters refuse its calls.
///
/// [`Client`](crate::Client) has one. The client of an application calls [`bind`](Self::bind) before each attempt.
#[derive(Debug)]
pub struct ClusterBinding {
    nodes: Configuration,
    timeout: Duration,
    id: OnceLock<ClusterId>,
    unbound: Mutex<Unbound>,
}

#[derive(Debug, Default)]
struct Unbound {
    /// Concurrent calls share it.
    survey: Option<Shared<BoxFuture<'static, Finding>>>,
    /// The last survey has found no id, and holds until then.
    no_id_until: Option<Instant>,
}

impl ClusterBinding {
    /// For a client whose calls take up to `timeout`. If `nodes` has a cluster id, it is bound already.
    pub fn new(nodes: Configuration, timeout: Duration) -> Self {
        let id = nodes.cluster_id().map(OnceLock::from).unwrap_or_default();
        Self { nodes, timeout, id, unbound: Mutex::default() }
    }

    /// Asks all nodes for their cluster, unless it is known. Returns `None` if the cluster has no id yet.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the nodes are of different clusters, or may be. Otherwise, why no node has answered in time.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn bind(&self, deadline: Instant) -> Result<Option<ClusterId>, Error> {
        let mut last = None;
        while self.id.get().is_none() {
            let Some(survey) = self.survey() else { break };
            let Ok(finding) = timeout_at(deadline, survey).await else {
                return Err(last.unwrap_or_else(|| self.silence()));
            };
            self.unbound().no_id_until = match finding {
                Finding::NoId { may_last } => {
                    Some(Instant::now() + if may_last { REFRESH } else { Duration::ZERO })
                }
                _ => None,
            };
            match finding {
                Finding::Cluster(id) => {
                    self.id.get_or_init(|| {
                        self.nodes.set_cluster_id(id);
                        id
                    });
                }
                Finding::NoId { .. } => break,
                Finding::Undecided(error) if Instant::now() + PAUSE < deadline => {
                    last = Some(error);
                    sleep(PAUSE).await;
                }
                Finding::Undecided(error) | Finding::Failed(error) => return Err(error),
            }
        }
        Ok(self.id.get().copied())
    }

    fn silence(&self) -> Error {
        let status = Status::deadline_exceeded("no reply before the deadline");
        self.nodes
            .nodes()
            .first()
            .map_or(Error::Unconfirmed, |node| NodeError::from_status(node, status).into())
    }

    /// The survey in progress, or a new one; `None` if none is due.
    fn survey(&self) -> Option<Shared<BoxFuture<'static, Finding>>> {
        let mut unbound = self.unbound();
        let grace = match unbound.no_id_until {
            Some(until) if Instant::now() < until => return None,
            // A hung node must not delay calls again and again.
            Some(_) => Duration::ZERO,
            None => GRACE.min(self.timeout / 4),
        };
        if unbound.survey.as_ref().is_none_or(|survey| survey.peek().is_some()) {
            unbound.survey = Some(survey(self.nodes.clone(), self.timeout, grace).boxed().shared());
        }
        unbound.survey.clone()
    }

    fn unbound(&self) -> MutexGuard<'_, Unbound> {
        self.unbound.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
