//! Written against release 227b380e, for what it added. Do not adapt it: if it fails, gorums has broken its users.
//!
//! That release's `protoc-gen-gorums` generated `plugin.rs` from `replica.proto`.
#![allow(deprecated)]

mod simulation;

use std::time::Duration;

use gorums::testing::Cluster;
use gorums::{Server, ServerContext, Stage, Status};

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// The same tests, for each generator's code.
macro_rules! program {
    () => {
        /// Replies with this number, or fails if there is none.
        pub struct Disk(pub Option<u64>);

        impl Replica for Disk {
            async fn read(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
                let number = self.0.ok_or_else(|| Status::unavailable("the disk has failed"))?;
                Ok(Value { number })
            }
        }

        #[tokio::test(start_paused = true)]
        async fn staged_reads_avoid_a_node_that_always_fails() -> Outcome {
            let disk = |id: gorums::NodeId| Disk((id.get() != 1).then_some(7));
            let server = move |id| Server::builder().add_service(ReplicaServer::new(disk(id)));
            let mut cluster = Cluster::in_memory(3, server).await;
            let nodes = cluster.configuration();

            for _ in 0..50 {
                let value = nodes.read(()).staged(Stage::after(Duration::from_secs(1))).first().await?;
                assert_eq!(value.number, 7);
            }

            assert!(nodes.nodes()[0].stats().queue.offered <= 5);
            Ok(())
        }
    };
}

mod from_the_plugin {
    use super::*;
    include!("plugin.rs");
    program!();
}

mod from_the_build_script {
    use super::*;
    gorums::include_proto!("replica");
    program!();
}
