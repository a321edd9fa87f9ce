//! Helpers that run committee members with pinned keys on an in-memory network.

use gorums::testing::Network;
use gorums::{
    Committee, Configuration, ConfigurationBuilder, MembersOnly, Node, NodeId, PrivateKey, PublicKey, Server,
    ServerBuilder, System,
};
use test_support::{SECOND, for_tonic};

use crate::service::{CallsServer, Journal};

pub fn id(number: u32) -> NodeId {
    NodeId::new(number).unwrap()
}

pub fn key(seed: u32) -> PrivateKey {
    PrivateKey::ed25519([seed as u8; 32])
}

pub fn public(seed: u32) -> PublicKey {
    key(seed).public_key()
}

pub fn address(id: u32) -> String {
    format!("node{id}:1")
}

pub fn committee(ids: &[u32]) -> Committee {
    Committee::new(ids.iter().map(|&id| (id, address(id), public(id)))).unwrap()
}

pub fn ids(nodes: &Configuration) -> Vec<u32> {
    nodes.node_ids().map(NodeId::get).collect()
}

/// Advances virtual time by one second.
pub async fn settle() {
    tokio::time::sleep(SECOND).await;
}

#[derive(Default)]
pub struct World {
    pub network: Network,
    pub is_mounted: bool,
}

pub struct Member {
    pub system: System,
    pub journal: Journal,
}

impl World {
    pub fn standalone_and_mounted() -> [Self; 2] {
        [false, true].map(|is_mounted| Self { is_mounted, ..Self::default() })
    }

    pub fn dialler(&self) -> ConfigurationBuilder {
        Configuration::builder().connector(self.network.clone()).jitter_seed(1)
    }

    /// Starts the member whose key is derived from `seed`.
    pub fn start(&self, seed: u32, committee: &Committee) -> Member {
        self.start_with(key(seed), committee, Server::builder())
    }

    pub fn start_with(&self, key: PrivateKey, committee: &Committee, server: ServerBuilder) -> Member {
        let address = committee.address(committee.node_id(&key.public_key()).unwrap()).unwrap();
        let builder = System::builder().committee(committee).server(server).configuration(self.dialler());

        let bound = if self.is_mounted {
            let incoming = key.tls_incoming(for_tonic(self.network.listen(address)));
            let (bound, mounted) = builder.key(key).mount().unwrap();
            tokio::spawn(
                tonic::transport::Server::builder().add_service(mounted).serve_with_incoming(incoming),
            );
            bound
        } else {
            builder.key(key).with_incoming(self.network.listen(address)).unwrap()
        };

        let journal = Journal::default();
        let system = bound.add_service(CallsServer::new(journal.clone())).serve();
        Member { system, journal }
    }
}

impl Member {
    pub fn to(&self, id: u32) -> Configuration {
        self.system.configuration().select([id]).unwrap()
    }

    pub fn node(&self, id: u32) -> Node {
        self.to(id).nodes()[0].clone()
    }

    /// Returns a configuration that calls member `id` back over the connection that it opened.
    pub fn back_to(&self, id: u32) -> Configuration {
        self.system.peers().select([id]).unwrap()
    }
}

/// Returns a server builder for node 1, with a service that only members 1 to 3 may call.
pub fn members_only(journal: &Journal) -> ServerBuilder {
    Server::builder()
        .membership(1, [1, 2, 3])
        .unwrap()
        .add_service(MembersOnly(CallsServer::new(journal.clone())))
}

/// Returns a configuration that connects to node 1 while claiming to be node `claim`.
pub fn claiming(claim: u32, dialler: ConfigurationBuilder) -> Configuration {
    let mut metadata = gorums::MetadataMap::new();
    metadata.insert(gorums::wire::NODE_ID, claim.into());
    dialler.metadata(metadata).node(1, address(1)).connect_lazy().unwrap()
}
