//! A streaming RPC from a `.proto` file that fails with a typed error defined in the same file.

use generated::own::tail::{Compacted, Journal, JournalNodeClient, JournalServer, Position};
use gorums::testing::Cluster;
use gorums::{Server, ServerContext, ServiceError, Status, Updates};

struct Short;

impl Journal for Short {
    async fn tail(
        &self,
        _: &ServerContext,
        from: Position,
        mut updates: Updates<Position>,
    ) -> Result<(), Status> {
        updates.send(from).await?;
        Err(Compacted { first: 9 }.to_status())
    }
}

#[tokio::test(start_paused = true)]
async fn streaming_rpc_delivers_replies_then_typed_error() {
    let mut cluster =
        Cluster::in_memory(1, |_| Server::builder().add_service(JournalServer::new(Short))).await;
    let nodes = cluster.configuration();

    let mut replies = nodes.nodes()[0].tail(Position { index: 3 }).send();
    assert_eq!(replies.next().await.unwrap().result.unwrap().index, 3);
    let error = replies.next().await.unwrap().result.unwrap_err();
    assert_eq!(error.service_error(), Some(Compacted { first: 9 }));
}
