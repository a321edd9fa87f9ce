//! The kinds of faults.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

use crate::testing::sim::host::Host;

/// A kind of fault that a [`Nemesis`](super::Nemesis) causes.
///
/// A fault of the network hits one, some or all of the links on which its victim has connections; in one
/// direction or in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// A node [crashes](Host::crash), and starts again at once or later.
    Crash,
    /// A host [pauses](Host::pause), and resumes later.
    Pause,
    /// Links lose all bytes.
    Cut,
    /// All hosts are split into two groups that cannot reach each other.
    Partition,
    /// Links keep all bytes, and deliver them when the fault ends.
    Hold,
    /// Links take 20 ms to 1 s longer.
    Delay,
    /// Half of what a host sends takes up to 50 to 300 ms longer, so its messages to different peers overtake one another.
    Jitter,
    /// Links carry only 20 kbit/s to 20 Mbit/s.
    Narrow,
    /// Connections of a host break with the messages on their way, and it notices at once.
    Reset,
    /// A host talks to the other one of two [twins](crate::testing::sim::Sim::twins) for a while.
    SwitchTwin,
    /// A node [loses power](Host::lose_power), and starts again at once or later. To its peers, this looks like a cut.
    PowerLoss,
    /// Hosts handle messages that arrive together on different connections in a random order.
    Reorder,
    /// The disk of a host finishes no [sync](crate::testing::sim::File::sync) and no blocking job for a while, but its tasks go on.
    /// It only occurs with [realistic disks](crate::testing::sim::Simulation::realistic_disks).
    DiskStall,
}

pub(super) const ALL_KINDS: [FaultKind; 13] = [
    FaultKind::Crash,
    FaultKind::Pause,
    FaultKind::Cut,
    FaultKind::Partition,
    FaultKind::Hold,
    FaultKind::Delay,
    FaultKind::Jitter,
    FaultKind::Narrow,
    FaultKind::Reset,
    FaultKind::SwitchTwin,
    FaultKind::PowerLoss,
    FaultKind::Reorder,
    FaultKind::DiskStall,
];

pub(super) type CustomFault = Rc<dyn Fn(Host, Duration) -> LocalBoxFuture<'static, ()>>;

#[derive(Clone)]
pub(super) enum Kind {
    BuiltIn(FaultKind),
    /// A wall clock is wrong by up to this much.
    Skew(Duration),
    Custom(String, CustomFault),
}

impl Kind {
    /// How often bursts use this kind, relative to the others. A held link leads: it acts like a cut, and then delivers outdated
    /// messages. A custom fault cannot be ended early, so it is always timed.
    pub(super) fn weight_in_bursts(&self) -> u32 {
        match self {
            Self::BuiltIn(FaultKind::Hold) => 16,
            Self::BuiltIn(FaultKind::Crash) => 8,
            Self::BuiltIn(FaultKind::Pause | FaultKind::Cut) => 4,
            Self::BuiltIn(FaultKind::PowerLoss | FaultKind::Reset | FaultKind::SwitchTwin) => 2,
            Self::BuiltIn(FaultKind::Partition | FaultKind::Delay) => 1,
            Self::BuiltIn(
                FaultKind::Jitter | FaultKind::Narrow | FaultKind::Reorder | FaultKind::DiskStall,
            )
            | Self::Skew(_)
            | Self::Custom(..) => 0,
        }
    }

    pub(super) fn built_in(&self) -> Option<FaultKind> {
        if let Self::BuiltIn(kind) = self { Some(*kind) } else { None }
    }

    pub(super) fn is(&self, kind: FaultKind) -> bool {
        matches!(self, Self::BuiltIn(own) if *own == kind)
    }
}
