//! Clusters for tests: in one process, over networks with faults, on disks that lose power. Feature `testing`.

mod cluster;
mod links;
mod simulated;

pub use self::cluster::{Cluster, ClusterBuilder};
pub use self::links::{From, Links};
pub use self::simulated::{Machine, Simulated};
pub use common::testing::{Disk, DiskBackend};
