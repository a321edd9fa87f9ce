//! A method that gains an optional argument, and node ids in serde messages.

use gorums::testing::Cluster;
use gorums::{NodeId, Server};

use crate::Outcome;

mod old {
    use gorums::{NodeId, Status};

    #[gorums::service(codec = "cbor")]
    pub(super) trait Voter {
        #[quorumcall]
        async fn vote(&self, candidate: NodeId, term: u64) -> Result<(NodeId, u64), Status>;
    }

    impl Voter for () {
        async fn vote(&self, candidate: NodeId, term: u64) -> Result<(NodeId, u64), Status> {
            Ok((candidate, term))
        }
    }
}

mod new {
    use gorums::{NodeId, Status};

    #[gorums::service(codec = "cbor")]
    pub(super) trait Voter {
        #[quorumcall]
        async fn vote(
            &self,
            candidate: NodeId,
            term: u64,
            skip: Option<u64>,
        ) -> Result<(NodeId, u64), Status>;
    }

    impl Voter for () {
        async fn vote(
            &self,
            candidate: NodeId,
            term: u64,
            skip: Option<u64>,
        ) -> Result<(NodeId, u64), Status> {
            Ok((candidate, term + skip.unwrap_or(0)))
        }
    }
}

#[tokio::test(start_paused = true)]
async fn old_and_new_nodes_call_each_other() -> Outcome {
    let mut cluster = Cluster::in_memory(2, |id| match id.get() {
        1 => Server::builder().add_service(old::VoterServer::new(())),
        _ => Server::builder().add_service(new::VoterServer::new(())),
    })
    .await;
    let (nodes, candidate) = (cluster.configuration(), NodeId::new(9).ok_or("9 is an id")?);
    let (old_node, new_node) = (nodes.only([1]), nodes.only([2]));
    assert_eq!(old::VoterClient::vote(&new_node, candidate, 4).all().await?, (candidate, 4));
    assert_eq!(new::VoterClient::vote(&old_node, candidate, 4, Some(1)).all().await?, (candidate, 4));
    assert_eq!(new::VoterClient::vote(&new_node, candidate, 4, Some(1)).all().await?, (candidate, 5));
    Ok(())
}
