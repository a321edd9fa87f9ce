//! The `Identity` service, which reports the cluster that a node belongs to.

use gorums::{ServerContext, Status};

use crate::node::Node;
use crate::proto::{ClusterIdentity, IdentifyRequest, Identity};

#[derive(Debug)]
pub(crate) struct IdentityService(pub(crate) Node);

impl Identity for IdentityService {
    async fn identify_cluster(
        &self,
        _: &ServerContext,
        _: IdentifyRequest,
    ) -> Result<ClusterIdentity, Status> {
        Ok(self.0.cluster_identity())
    }
}
