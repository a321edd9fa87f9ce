//! Fault tests with real processes and networks: killed or stopped processes, dropped packets, and
//! partitions. The tests run one at a time.
#![cfg(target_os = "linux")]
#![allow(dead_code, missing_docs, unreachable_pub, clippy::unwrap_used)]

#[path = "../processes/cluster.rs"]
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod load;
#[path = "../simulation/operation.rs"]
mod operation;

mod sustained {
    mod kills;
    mod partitions;
    mod timed {
        mod black_hole;
        mod packets;
    }
}
