//! A configuration with the quorum of its calls.

use crate::configuration::{Configuration, ConfigurationExt};
use crate::quorum::tally::Quorum;

/// A configuration whose quorum calls and multicasts know how many nodes they wait for.
///
/// ```
/// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, (), gorums::Decided> { panic!() } }
/// # impl Register for gorums::QuorumConfiguration {}
/// # async fn run(configuration: gorums::Configuration) -> Result<(), gorums::QuorumError> {
/// configuration.all().write(7).await?;
///
/// let two = configuration.threshold(2); // cheap to make, to clone and to keep
/// two.write(8).await?;
/// # Ok(()) }
/// ```
///
/// Requests still go to all nodes. A quorum call returns the first reply; add
/// [`newest()`](crate::QuorumCall::newest) for the newest reply of the quorum. Every other terminal replaces the
/// quorum. It does not apply to streaming calls, or to the [`Replies`](crate::Replies) of `send()`.
#[derive(Clone, PartialEq, Eq)]
pub struct QuorumConfiguration(pub(crate) Chosen);

/// A type of its own, because the code of earlier generators makes its calls on it: see the module `compat`.
#[derive(Clone, PartialEq, Eq)]
pub struct Chosen {
    pub(crate) configuration: Configuration,
    pub(crate) quorum: Quorum,
}

impl QuorumConfiguration {
    /// The nodes.
    pub fn configuration(&self) -> &Configuration {
        &self.0.configuration
    }

    /// The quorum of calls without a terminal.
    pub fn quorum(&self) -> Quorum {
        self.0.quorum
    }
}

impl_debug! { QuorumConfiguration, |nodes| configuration = nodes.configuration(), quorum = nodes.quorum() }

impl ConfigurationExt {
    /// The same nodes, for calls that wait for every node: `configuration.all().write(value).await`.
    pub fn all(&self) -> QuorumConfiguration {
        self.with_quorum(Quorum::All)
    }

    /// The same nodes, for calls that wait for more than half of them.
    pub fn majority(&self) -> QuorumConfiguration {
        self.with_quorum(Quorum::Majority)
    }

    /// The same nodes, for calls that wait for one of them.
    pub fn first(&self) -> QuorumConfiguration {
        self.with_quorum(Quorum::First)
    }

    /// The same nodes, for calls that wait for this number of them; 0 counts as 1.
    pub fn threshold(&self, nodes: usize) -> QuorumConfiguration {
        self.with_quorum(Quorum::Threshold(nodes))
    }

    fn with_quorum(&self, quorum: Quorum) -> QuorumConfiguration {
        QuorumConfiguration(Chosen { configuration: self.to_configuration(), quorum })
    }
}
