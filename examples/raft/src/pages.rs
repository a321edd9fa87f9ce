//! Health and metrics of a node, for HTTP.

use common::http::Pages;

use crate::node::Node;

/// What an application on the node adds.
pub struct Extras {
    /// Its metrics, in the text format of `OpenMetrics`, without its end mark.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
    /// Whether it serves, if the node leads.
    pub serving: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Default for Extras {
    /// Nothing.
    fn default() -> Self {
        Self { metrics: Box::new(String::new), serving: Box::new(|| true) }
    }
}

impl std::fmt::Debug for Extras {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Extras").finish_non_exhaustive()
    }
}

/// The pages of a node: `/health` is good on the leader alone, if the application serves; `/ready` is good while the node
/// takes part, once it has caught up after its start; neither is while the disk hangs or a file is gone.
/// `/metrics` has those of the application and those of the node.
pub fn pages(node: &Node, Extras { metrics, serving }: Extras) -> Pages {
    let [health, ready, numbers] = [(); 3].map(|()| node.clone());
    let said =
        |good: bool, yes: &str, no: &str| if good { Ok(format!("{yes}\n")) } else { Err(no.to_owned()) };
    Pages {
        health: Box::new(move || {
            health.disk().check()?;
            said(health.leadership().borrow().is_leading() && serving(), "leader", "not the leader")
        }),
        ready: Box::new(move || {
            ready.disk().check()?;
            ready
                .check_readiness()
                .and_then(|()| ready.check_caught_up())
                .map(|()| "ready\n".to_owned())
                .map_err(|reason| format!("not ready: {reason}"))
        }),
        metrics: Box::new(move || match numbers.metrics() {
            Ok(text) => Ok(metrics() + &text),
            Err(error) => Err(error.to_string()),
        }),
    }
}
