//! In-process test clusters with faulty networks and disks that can lose power. Requires the `testing`
//! feature.

mod cluster;
mod links;
mod simulated;

pub use self::cluster::{Cluster, ClusterBuilder};
pub use self::links::{From, Links};
pub use self::simulated::{Machine, Simulated};
pub use common::testing::{Disk, DiskBackend};
