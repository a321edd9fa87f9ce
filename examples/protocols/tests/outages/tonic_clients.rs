//! Tests quorum calls over tonic clients.

use futures_util::TryFutureExt;
use gorums::Connector;
use gorums::testing::Network;
use hyper_util::rt::TokioIo;
use protocols::tonic_clients::Replicas;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::harness::{self, Cluster};

fn channel(network: &Network, address: &str) -> Channel {
    let client = network.from("client");
    let connect =
        move |uri: Uri| client.connect(uri.authority().unwrap().as_str().into()).map_ok(TokioIo::new);
    Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect_with_connector_lazy(tower::service_fn(connect))
}

#[test]
fn tonic_clients_reach_quorum() {
    harness::run(async |place| {
        // Every node in the harness serves the health service.
        let cluster = Cluster::serving(3, place, |node, _| node).await;
        let channels =
            cluster.nodes.iter().map(|node| (node.id().get(), channel(&cluster.network, node.address())));
        let replicas = Replicas::new(channels).unwrap();

        let check = async |_| {
            assert_eq!(replicas.check().await?.len(), 2);
            Ok(())
        };
        cluster.check_all_outages(|| &check).await;
    });
}
