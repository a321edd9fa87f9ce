//! The connection state of a node or of one of its channels.

use tokio::time::Instant;

use crate::error::Source;

/// The state of the connection to a node.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use gorums::{Configuration, NodeState};
///
/// let configuration = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
/// let down = configuration.nodes().iter().filter(|node| node.state() == NodeState::Unreachable);
/// assert_eq!(down.count(), 0); // unused nodes are `Idle`
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node has not been used yet, or gorums is connecting to it for the first time.
    Idle,
    /// The node has accepted the stream. A connection to a proxy in front of it is not enough.
    Connected,
    /// The node is connected but too slow: it accepts requests at less than half the offered load, and its
    /// queue has reached [its limit](crate::ConfigurationBuilder::queue_limit). Calls that have reached their
    /// quorum do not wait for it, and the requests that it [misses](crate::NodeStats::missed) are counted. It
    /// becomes `Connected` again once it has caught up on every order key.
    Lagging,
    /// The connection broke or could not be made. gorums keeps trying to connect, with increasing delays.
    Unreachable,
    /// The node was closed and will not reconnect.
    Closed,
}

impl From<&Connectivity> for NodeState {
    fn from(connectivity: &Connectivity) -> Self {
        match connectivity {
            Connectivity::Waiting => Self::Idle,
            Connectivity::Up => Self::Connected,
            Connectivity::Lagging => Self::Lagging,
            Connectivity::Down { .. } => Self::Unreachable,
            Connectivity::Closed => Self::Closed,
        }
    }
}

/// The internal connection state, from which [`NodeState`] is derived.
#[derive(Clone, Debug, Default)]
pub(crate) enum Connectivity {
    /// No connection has been requested yet, or the first attempt is in progress.
    #[default]
    Waiting,
    Up,
    /// The node is connected, but cannot keep up with its requests.
    Lagging,
    /// The last dial failed, or the connection broke. `since` is when the outage began.
    Down {
        source: Source,
        since: Instant,
    },
    /// The connection is permanently closed.
    Closed,
}

impl Connectivity {
    pub(crate) fn is_up(&self) -> bool {
        matches!(self, Self::Up | Self::Lagging)
    }

    pub(crate) fn down_since(&self) -> Option<Instant> {
        if let Self::Down { since, .. } = self { Some(*since) } else { None }
    }
}
