//! The `Identity` service, which reports the cluster that a node belongs to.

use gorums::{ServerContext, Status, WithoutEffect};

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
        // Clients ask this first, so it is where they learn why a new cluster has not started.
        self.0.setup().check().map_err(|reason| Status::unavailable(reason).without_effect())?;
        Ok(self.0.cluster_identity())
    }
}
