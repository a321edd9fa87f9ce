//! A node's HTTP pages for health checks and metrics.

use common::http::Pages;

use crate::node::Node;

/// The application's additions to a node's HTTP pages.
pub struct Extras {
    /// Returns the application's metrics in `OpenMetrics` text format, without the `# EOF` marker.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
    /// Returns whether the application is serving. Called only on the leader.
    pub serving: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Default for Extras {
    /// Adds no metrics, and always reports that the application is serving.
    fn default() -> Self {
        Self { metrics: Box::new(String::new), serving: Box::new(|| true) }
    }
}

impl std::fmt::Debug for Extras {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Extras").finish_non_exhaustive()
    }
}

/// Builds a node's HTTP pages.
///
/// `/health` succeeds only on the leader, and only while the application is serving. `/ready` succeeds while
/// the node participates in the cluster, once it has caught up after startup. Both fail while the disk is
/// hung or a file is missing. `/metrics` combines the application's metrics with the node's.
pub fn pages(node: &Node, Extras { metrics, serving }: Extras) -> Pages {
    let [health, ready, metered] = [(); 3].map(|()| node.clone());

    Pages {
        health: Box::new(move || {
            health.disk().check()?;
            let is_healthy = health.leadership().borrow().is_leading() && serving();
            if is_healthy { Ok("leader\n".to_owned()) } else { Err("not the leader".to_owned()) }
        }),
        ready: Box::new(move || {
            ready.disk().check()?;
            ready.setup().check().map_err(|reason| format!("not ready: {reason}"))?;
            ready
                .check_readiness()
                .and_then(|()| ready.check_caught_up())
                .map(|()| "ready\n".to_owned())
                .map_err(|reason| format!("not ready: {reason}"))
        }),
        metrics: Box::new(move || match metered.metrics() {
            Ok(text) => Ok(metrics() + &text),
            Err(error) => Err(error.to_string()),
        }),
    }
}
