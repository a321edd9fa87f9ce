//! Runs the guide's register in the outage [`harness`](crate::harness).

use std::sync::Arc;

use guide::{Memory, RegisterServer};

use crate::harness::{Cluster, Place};

impl Cluster {
    /// Starts nodes that serve the guide's register. Their values survive restarts.
    pub(crate) async fn of_registers(size: u32, place: Place) -> Self {
        let registers: Vec<Arc<Memory>> = (0..size).map(|_| Arc::default()).collect();
        Self::serving(size, place, move |node, index| {
            node.add_service(RegisterServer::from_arc(registers[index].clone()))
        })
        .await
    }
}
