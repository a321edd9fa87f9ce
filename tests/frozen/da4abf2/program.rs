//! Written against release da4abf2, for what it has added. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`, with `mocks=true`.
#![allow(deprecated, unused_imports)]

mod raft;
mod store;

use std::io;
use std::time::Duration;

use futures_util::stream;
// What the facade has gained.
use gorums::quorum::{
    Agreed, Agreement, PerSet, Spread, Transversals, Zones, agreement, agreement_by, per_set,
};
use gorums::{
    Clients, ClusterId, ConfigurationExt, Decided, Each, EachFuture, InvalidClusterId, MountedServer,
    NodeExt, QuorumConfiguration, QuorumUpload, RequestStream, Requests, ServerIdentity, Stragglers,
    Undecided, Upload, UploadItem, UploadMethod,
};
use gorums::{
    Configuration, ErrorClass, GrpcPeer, MailboxOverflow, NodeError, NodeId, Retry, Server, ServerContext,
    Stage, Status, System, Updates, Versioned, include_proto, membership, quorum, service, testing,
};
use tokio::net::TcpListener;
use tokio::time::Instant;

type Outcome = Result<(), Box<dyn std::error::Error>>;

const MINUTE: Duration = Duration::from_secs(60);

/// The same program for each generator.
macro_rules! program {
    () => {
        struct Echo;

        impl Register for Echo {
            async fn get(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status> {
                assert!(ctx.connection_extensions().get::<u8>().is_none());
                Ok(value)
            }
            async fn hint(&self, _: &ServerContext, _: Value) {}
            async fn spread(&self, _: &ServerContext, _: Value) {}
            async fn read(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
                Ok(value)
            }
            async fn follow(
                &self,
                _: &ServerContext,
                v: Value,
                mut to: Updates<Value>,
            ) -> Result<(), Status> {
                to.send(v).await
            }
            async fn add(&self, _: &ServerContext, mut values: Requests<Value>) -> Result<Value, Status> {
                let mut number = 0;
                while let Some(value) = values.message().await? {
                    number += value.number;
                }
                Ok(Value { number })
            }
            async fn sum(&self, _: &ServerContext, values: Requests<Value>) -> Result<Value, Status> {
                let values: Vec<_> = futures_util::TryStreamExt::try_collect(values.into_stream()).await?;
                Ok(Value { number: values.iter().map(|value| value.number).sum() })
            }
        }

        const V: Value = Value { number: 7 };

        impl Versioned for Value {
            type Version = u64;
            fn version(&self) -> u64 {
                self.number
            }
        }

        fn parts() -> impl RequestStream<Value> {
            stream::iter([3, 4].map(|number| Value { number }))
        }

        /// Four nodes of one cluster.
        async fn start(network: &testing::Network) -> Result<Configuration, Box<dyn std::error::Error>> {
            let (cluster, address) = (ClusterId::random(), |id| format!("node{id}:1"));
            for id in 1..=4 {
                let server = Server::builder().node_id(NodeId::new(id).unwrap()).cluster_id(cluster);
                let server = server.add_service(RegisterServer::new(Echo));
                tokio::spawn(server.serve_with_incoming(network.listen(address(id))));
            }
            let nodes = Configuration::builder().node_map((1..=4).map(|id| (id, address(id))));
            let nodes = nodes.cluster_id(cluster).admission_control(false);
            Ok(nodes.connector(network.from("client:1")).connect().await?)
        }

        #[tokio::test(start_paused = true)]
        async fn uploads() -> Outcome {
            let nodes = start(&testing::Network::new()).await?;
            let upload: Upload<Value> = nodes.nodes()[0].add(parts()).no_timeout().order_key(1);
            assert_eq!(upload.await?, V);
            let upload: QuorumUpload<Value> = nodes.sum(parts()).patience(MINUTE);
            assert_eq!(upload.majority().await?, V);
            assert_eq!(nodes.sum(parts()).newest().await?, V);
            assert_eq!(nodes.sum(parts()).decide(quorum::all()).await?.len(), 4);
            assert_eq!(nodes.sum(parts()).replies().all().await?, V);
            let all: QuorumConfiguration = nodes.all();
            assert_eq!(all.sum(parts()).await?, V);
            let broken = stream::iter([Ok(V), Err(io::Error::other("broken"))]);
            assert!(!nodes.sum(broken).all().await.unwrap_err().is_overloaded());

            let mocks = RegisterMock::nodes(1);
            mocks[0].sum.answers(|values: Vec<Value>| Ok(Value { number: values.len() as u64 }));
            assert_eq!(mocks.configuration().sum(parts()).all().await?.number, 2);
            Ok(())
        }

        #[tokio::test(start_paused = true)]
        async fn each() -> Outcome {
            let nodes = start(&testing::Network::new()).await?;
            let get =
                || -> Each<'_, Value, NodeError> { nodes.each(|node| async move { node.get(V).await }) };
            let retry = Retry::up_to(2).attempt_timeout(MINUTE);
            assert_eq!(get().timeout(MINUTE).retry(retry).max_stragglers(8).majority().await?, V);
            assert_eq!(get().staged(Stage::adaptive().in_order()).newest().await?, V);
            assert_eq!(get().no_timeout().decide(quorum::any()).grace(MINUTE).await?.len(), 4);
            let first: EachFuture<'_, Value> = get().first();
            let (_, mut rest): (_, Stragglers<'_, Value>) = first.with_stragglers().await?;
            assert_eq!(rest.next().await.unwrap().result?, V);

            let clients = Clients::new([(1, Some(V)), (2, None), (3, Some(V))])?;
            let ask = |value: Option<Value>| async move { value.ok_or(std::fmt::Error) };
            assert_eq!(clients.select([1, 3])?.each(ask).threshold(2).await?, V);
            let error = clients.each(ask).classify(|_| ErrorClass::Permanent).all().await.unwrap_err();
            assert!(error.nodes()[0].find_source::<std::fmt::Error>().is_some());
            assert_eq!((clients.node_ids().count(), clients.missed(9)), (3, None));
            Ok(())
        }

        #[tokio::test(start_paused = true)]
        async fn rules() -> Outcome {
            let nodes = start(&testing::Network::new()).await?;
            let write: Spread = Zones::new(nodes.node_ids().zip(["a", "a", "b", "b"])).spread(3, 2);
            let read: Transversals<Spread> = write.read_quorums();
            let agreed: Agreed<Value> = nodes.read(V).decide(agreement(&write)).await?;
            assert_eq!((agreed.value, agreed.votes.len()), (V, 3));
            assert_eq!(nodes.read(V).decide(agreement_by(read, |v: &Value| v.number)).await?.value, 7);
            let shards = [nodes.select([1, 2])?, nodes.select([2, 3, 4])?];
            let rule = per_set(shards.iter().map(|shard| (shard.node_ids(), quorum::majority())));
            assert!(matches!(nodes.read(V).decide(rule).await?[..], [Ok(_), Ok(_)]));
            assert!(nodes.select([9]).is_err());
            assert_eq!(nodes.majority().read(V).await?, V);
            assert_eq!(nodes.follow(V).mailbox(8, MailboxOverflow::Fail).send().all().await?, V);
            Ok(())
        }

        #[tokio::test(start_paused = true)]
        async fn identities_and_links() -> Outcome {
            let network = testing::Network::new();
            let nodes = start(&network).await?;
            let node = &nodes.nodes()[0];
            node.get(V).await?;
            let identity: ServerIdentity = node.identity().unwrap();
            assert_eq!((identity.node_id(), identity.cluster_id()), (NodeId::new(1), nodes.cluster_id()));
            let cluster = nodes.cluster_id().unwrap();
            assert_eq!(cluster.to_string().parse::<ClusterId>()?, ClusterId::from_bytes(cluster.to_bytes()));
            assert_eq!(membership::View::default().cluster_id(), None);

            let round_trip = Duration::from_millis(150);
            network.between("client:1", "node1:1").set_link(round_trip, 10_000_000);
            let begun = Instant::now();
            node.get(V).await?;
            assert!((round_trip..2 * round_trip).contains(&begun.elapsed()));
            Ok(())
        }

        #[tokio::test]
        async fn mounted() -> Outcome {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let nodes = Configuration::builder().nodes([listener.local_addr()?]).timeout(MINUTE);
            let mounted: MountedServer = Server::builder().add_service(RegisterServer::new(Echo)).mount()?;
            let handle = mounted.handle();
            let incoming = tonic::transport::server::TcpIncoming::from(listener);
            tokio::spawn(
                tonic::transport::Server::builder().add_service(mounted).serve_with_incoming(incoming),
            );
            let nodes = nodes.connect_lazy()?;
            assert_eq!(nodes.sum(parts()).all().await?, V);
            handle.shutdown().await;

            assert!(MountedServer::PATH.starts_with('/'));
            let _ = GrpcPeer::new(None).with_certificates([[0]]);
            let (system, _service) = System::builder().node(1, "node1:1").own(1).mount()?;
            let system = system.add_service(RegisterServer::new(Echo)).serve();
            assert_eq!(system.configuration().read(V).all().await?, V);
            Ok(system.stop().await?)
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
    include_proto!("register");
    program!();
}

mod from_the_macro {
    use super::*;

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Value {
        #[prost(uint64, tag = "1")]
        number: u64,
    }

    #[service(package = "frozen", mock)]
    pub trait Register {
        #[rpc(idempotent)]
        async fn get(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status>;
        #[unicast]
        async fn hint(&self, ctx: &ServerContext, value: Value);
        #[multicast]
        async fn spread(&self, ctx: &ServerContext, value: Value);
        #[quorumcall(concurrent)]
        async fn read(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status>;
        #[quorumcall(stream)]
        async fn follow(&self, ctx: &ServerContext, value: Value, to: Updates<Value>) -> Result<(), Status>;
        #[rpc(upload)]
        async fn add(&self, ctx: &ServerContext, values: Requests<Value>) -> Result<Value, Status>;
        #[quorumcall(upload)]
        async fn sum(&self, ctx: &ServerContext, values: Requests<Value>) -> Result<Value, Status>;
    }

    program!();
}
