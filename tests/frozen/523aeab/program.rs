//! Written against release 523aeab. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`, with `mocks=true`.
#![allow(deprecated, unused_imports)]

use std::time::Duration;

// Everything that the facade exports.
use gorums::{
    AsNodeId, Backoff, BoundServer, BoundSystem, BoxedIo, CallInterceptor, CallOptions, CallType, ClientTls,
    Code, ConfigError, Configuration, ConfigurationBuilder, ConfigurationStats, ConnectRequest, Connector,
    Correctable, Decision, ErrorClass, FunctionRule, GrpcPeer, Health, Incoming, Initiator, Interceptor,
    IntoDecision, InvalidNodeId, Io, MailboxOverflow, MeasureHandlers, MembersOnly, MessageError, MessageId,
    MetadataMap, MetadataValue, Method, Methods, Multicast, Next, Node, NodeError, NodeErrorKind, NodeId,
    NodeReply, NodeReport, NodeRequest, NodeState, NodeStats, NodeTarget, Overflow, PeerCertificates,
    Propagator, QueueCounts, Quorum, QuorumCall, QuorumError, QuorumErrorKind, QuorumFunction, QuorumFuture,
    QuorumTarget, Replies, Reply, ReplySet, Retry, Rpc, RpcFuture, Server, ServerBuilder, ServerCall,
    ServerContext, ServerError, ServerHandle, ServerStats, ServerTls, Service, Stage, Status, StreamingCall,
    System, SystemBuilder, SystemError, TcpConnector, TcpIncoming, TlsError, TraceHandlers, Turn, Unicast,
    Updates, Versioned, codegen, id, include_proto, last_error, latency, membership, quorum, service,
    testing, wire,
};
use tokio::net::TcpListener;

type Outcome = Result<(), Box<dyn std::error::Error>>;

const MINUTE: Duration = Duration::from_secs(60);

/// The same program for each generator.
macro_rules! program {
    () => {
        struct Echo;

        impl Register for Echo {
            async fn get(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
                Ok(value)
            }
            async fn hint(&self, _: &ServerContext, _: Value) {}
            async fn spread(&self, _: &ServerContext, _: Value) {}
            async fn read(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status> {
                ctx.release();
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
        }

        const V: Value = Value { number: 7 };

        fn two(replies: &mut ReplySet<Value>) -> Option<usize> {
            (replies.success_count() >= 2).then_some(2)
        }

        fn read(nodes: &impl RegisterClient) -> QuorumCall<Value, Value> {
            nodes.read(V)
        }

        fn read_any<T: QuorumTarget>(nodes: &T) -> QuorumCall<Value, Value> {
            read(nodes)
        }

        impl Versioned for Value {
            type Version = u64;
            fn version(&self) -> u64 {
                self.number
            }
        }

        #[tokio::test(start_paused = true)]
        async fn calls() -> Outcome {
            let mocks = RegisterMock::nodes(3);
            for mock in &mocks {
                mock.get.replies(V);
                mock.read.replies(V);
                mock.follow.replies([V]);
            }
            let nodes = mocks.configuration();
            let (node, stage) = (&nodes.nodes()[0], Stage::adaptive);
            assert_eq!(node.get(V).order_key(1).retry(Retry::up_to(2)).await?, V);
            node.hint(V).order_key(1).await?;
            nodes.spread(V).order_key(1).all().await?;
            nodes.spread(V).overflow(Overflow::Wait).queued().await?;
            mocks[0].hint.received(1).await;
            mocks[2].spread.received(2).await;
            assert_eq!(nodes.follow(V).order_key(1).send().all().await?, V);
            assert_eq!(*nodes.read(V).correctable(3).done().await?, V);
            assert_eq!(read_any(&nodes).order_key(1).all().await?, V);

            mocks.stop(3).await;
            assert_eq!(RegisterClient::read(&nodes, V).all().await.unwrap_err().needed(), 3);
            assert!(nodes.nodes()[2].connect_error().is_some());
            assert_eq!(nodes.nodes()[2].get(V).failover(&nodes).await?, V);
            assert_eq!(tokio::spawn(node.with_order_key(2).read(V)).await??, V);
            assert_eq!(nodes.spread(V).all().await.unwrap_err().kind(), QuorumErrorKind::SendFailure);
            nodes.spread(V).majority().await?;
            let sent: QuorumFuture<(), Value> = nodes.read(V).send().majority();
            assert_eq!(sent.with_stragglers().await?.0, V);
            assert_eq!(nodes.read(V).newest().write_back(|value| nodes.read(value).majority()).await?, V);
            assert_eq!(nodes.read(V).staged(stage()).quorum(two).await?, 2);
            assert_eq!(nodes.read(V).decide(quorum::matching(2)).grace(MINUTE).await?.len(), 2);
            Ok(())
        }

        #[tokio::test(start_paused = true)]
        async fn builders() -> Outcome {
            let network = testing::Network::new();
            let echo = || Server::builder().add_service(RegisterServer::new(Echo));
            let server = echo().max_message_size(1 << 20).with_incoming(network.listen("server:1"));
            let handle = server.handle();
            tokio::spawn(server.serve());
            let system =
                System::builder().node(3, "system:1").own(3).with_incoming(network.listen("system:1"))?;
            let system = system.add_service(RegisterServer::new(Echo)).serve();
            let defaults = CallOptions::new().timeout(MINUTE);
            let nodes = Configuration::builder()
                .node_map([(1, "server:1"), (3, "system:1")])
                .local_node(2, RegisterServer::new(Echo))
                .serve_callbacks(Methods::new().add_service(RegisterServer::new(Echo)))
                .queue_limit(1 << 20)
                .call_options(CallOptions::new().order_key(1).with_defaults(&defaults))
                .connector(network)
                .connect()
                .await?;
            assert_eq!(nodes.read(V).threshold(3).await?, V);
            assert_eq!(nodes.follow(V).send().all().await?, V);
            let clients = handle.wait_for_clients(|clients| !clients.is_empty()).await.unwrap();
            assert_eq!(clients.nodes()[0].get(V).await?, V);
            nodes.close().await;
            handle.shutdown().await;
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
        #[rpc(idempotent, name = "GET")]
        async fn get(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status>;
        #[unicast]
        async fn hint(&self, ctx: &ServerContext, value: Value);
        #[multicast]
        async fn spread(&self, ctx: &ServerContext, value: Value);
        #[quorumcall(concurrent)]
        async fn read(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status>;
        #[quorumcall(stream)]
        async fn follow(&self, ctx: &ServerContext, value: Value, to: Updates<Value>) -> Result<(), Status>;
    }

    program!();
}

mod with_serde {
    use super::*;

    #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
    struct Q(u8);

    #[service(crate = "::gorums", codec = "postcard", mock(test))]
    trait Names {
        async fn identity(&self, ctx: &ServerContext, request: Q) -> Result<u8, Status>;
        async fn unreachable_because(&self, ctx: &ServerContext, request: Q) -> Result<u8, Status>;
        #[quorumcall]
        async fn all(&self, ctx: &ServerContext, request: Q) -> Result<u8, Status>;
        #[multicast]
        async fn threshold(&self, ctx: &ServerContext, request: usize);
    }

    #[tokio::test]
    async fn methods_keep_their_names() -> Outcome {
        let mock = NamesMock::default();
        mock.identity.answers(|Q(number)| Ok(number));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let system = System::builder().node(1, listener.local_addr()?).own(1);
        let system = system.with_listener(listener)?.add_service(mock.clone()).serve();
        let nodes = system.configuration();
        assert_eq!(nodes.nodes()[0].identity(Q(1)).await?, 1);
        mock.unreachable_because.replies(2);
        mock.all.replies(3);
        assert_eq!(nodes.nodes()[0].unreachable_because(Q(0)).await?, 2);
        assert_eq!(nodes.all(Q(0)).all().await?, 3);
        nodes.clone().threshold(4).all().await?;
        mock.threshold.received(1).await;
        Ok(system.stop().await?)
    }
}
