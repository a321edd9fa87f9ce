//! Written against release f4fab93. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`, with `mocks=true`.
#![allow(deprecated, unused_imports)]

use std::time::Duration;

// Everything that the facade exports.
use gorums::{
    AsNodeId, Backoff, BoundServer, BoundSystem, BoxedIo, CallInterceptor, CallOptions, CallType, ClientTls,
    Code, ConfigError, Configuration, ConfigurationBuilder, ConfigurationStats, ConnectRequest, Connector,
    Correctable, Decide, DecideFuture, Decided, Decision, ErrorClass, GrpcPeer, Health, Incoming, Initiator,
    Interceptor, InvalidNodeId, Io, MailboxOverflow, MeasureHandlers, MessageError, MessageId, MetadataMap,
    MetadataValue, Method, Methods, Multicast, Next, Node, NodeError, NodeErrorKind, NodeId, NodeReply,
    NodeReport, NodeRequest, NodeState, NodeStats, NodeTarget, Overflow, PeerCertificates, Priority,
    Propagator, QueueCounts, QueueLimits, Quorum, QuorumCall, QuorumConfiguration, QuorumError,
    QuorumErrorKind, QuorumFunction, QuorumFunctionFuture, QuorumFuture, QuorumTarget, Reach, ReachWith,
    Replies, Reply, ReplySet, Retry, Rpc, RpcFuture, Server, ServerBuilder, ServerCall, ServerContext,
    ServerError, ServerHandle, ServerStats, ServerTls, Service, Stage, StagedCall, StagedDecideFuture,
    StagedFunctionFuture, StagedFuture, Status, StreamingCall, System, SystemBuilder, SystemError,
    TcpConnector, TcpIncoming, TlsError, TraceHandlers, Turn, Undecided, Unicast, Updates, codegen, id,
    include_proto, last_error, latency, quorum, service, testing, wire,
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

        #[tokio::test(start_paused = true)]
        async fn calls() -> Outcome {
            let mocks = RegisterMock::nodes(3);
            for mock in &mocks[..mocks.len()] {
                mock.get.replies(V);
                mock.read.replies(V);
                mock.follow.replies([V]);
            }
            let nodes = mocks.configuration();
            let (node, stage) = (&nodes.nodes()[0], Stage::adaptive);
            assert_eq!(node.get(V).priority(Priority::Control).retry(Retry::up_to(2)).await?, V);
            node.hint(V).priority(Priority::Control).await?;
            nodes.spread(V).priority(Priority::Control).await?;
            nodes.spread(V).overflow(Overflow::Wait).queued().await?;
            mocks[0].hint.received(1).await;
            mocks[2].spread.received(2).await;
            assert_eq!(nodes.follow(V).priority(Priority::Control).send().all().await?, V);
            assert_eq!(*nodes.read(V).correctable(3).done().await?, V);
            assert_eq!(nodes.all().read(V).priority(Priority::Control).await?, V);

            mocks.stop(3).await;
            let majority: QuorumConfiguration = nodes.majority();
            assert_eq!((majority.configuration(), majority.quorum()), (&nodes, Quorum::Majority));
            assert_eq!(nodes.all().read(V).await.unwrap_err().needed(), 3);
            assert!(nodes.nodes()[2].unreachable_because().is_some());
            assert_eq!(nodes.spread(V).await.unwrap_err().kind(), QuorumErrorKind::SendFailure);
            majority.spread(V).await?;
            nodes.first().spread(V).send()?;
            let call: QuorumCall<Value, Value, Decided> = nodes.threshold(2).read(V);
            let staged: StagedCall<Value, Value, Decided> = majority.read(V).staged(stage());
            assert_eq!([call.await?, staged.await?], [V; 2]);

            let a: QuorumFuture<Value, Value> = nodes.read(V).majority();
            let b: Reach<Value> = nodes.read(V).send().majority();
            let c: StagedFuture<Value, Value> = nodes.read(V).staged(stage()).majority();
            assert_eq!([a.await?, b.await?, c.await?], [V; 3]);
            let a: QuorumFunctionFuture<Value, Value, _> = nodes.read(V).quorum(two);
            let b: ReachWith<Value, _> = nodes.read(V).send().quorum(two);
            let c: StagedFunctionFuture<Value, Value, _> = nodes.read(V).staged(stage()).quorum(two);
            assert_eq!([a.await?, b.await?, c.await?], [2; 3]);
            let rule = || quorum::matching(2);
            let a: DecideFuture<Value, Value, _> = nodes.read(V).decide(rule()).grace(MINUTE);
            let b: Decide<Value, _> = nodes.read(V).send().decide(rule());
            let c: StagedDecideFuture<Value, Value, _> = nodes.read(V).staged(stage()).decide(rule());
            assert_eq!([a.await?.len(), b.await?.len(), c.await?.len()], [2; 3]);
            Ok(())
        }

        #[tokio::test(start_paused = true)]
        async fn builders() -> Outcome {
            let network = testing::Network::new();
            let echo = || Server::builder().add_service(RegisterServer::new(Echo));
            let server = echo().max_message_size(1 << 20).on(network.listen("server:1"));
            let handle = server.handle();
            tokio::spawn(server.serve());
            let system = System::builder().node(3, "system:1").own(3).on(network.listen("system:1"))?;
            let system = system.add_service(RegisterServer::new(Echo)).serve();
            let defaults = CallOptions::new().timeout(MINUTE);
            let nodes = Configuration::builder()
                .node_map([(1, "server:1"), (3, "system:1")])
                .local_node(2, echo())
                .serve_callbacks(echo())
                .queue_limits(QueueLimits { messages: 64, ..QueueLimits::default() })
                .call_options(CallOptions::new().priority(Priority::Control).or(&defaults))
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
    include_proto!("_");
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
        #[quorumcall]
        async fn read(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status>;
        #[quorumcall(stream)]
        async fn follow(&self, ctx: &ServerContext, value: Value, to: Updates<Value>) -> Result<(), Status>;
    }

    program!();
}

mod with_serde {
    use super::*;

    /// It is not `Debug`.
    #[derive(Clone, serde::Serialize, serde::Deserialize)]
    struct Q(u8);

    #[service(crate = "::gorums", codec = "postcard", mock(test))]
    trait Names {
        async fn put(&self, ctx: &ServerContext, request: Flat) -> Result<(), Status>;
        async fn identity(&self, ctx: &ServerContext, request: Q) -> Result<u8, Status>;
    }

    /// postcard cannot encode it.
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Flat {
        #[serde(flatten)]
        map: std::collections::BTreeMap<String, u8>,
    }

    #[tokio::test(start_paused = true)]
    async fn an_encoding_error_names_the_method() {
        let mocks = NamesMock::nodes(1);
        let error = mocks.configuration().nodes()[0].put(Flat::default()).await.unwrap_err();
        assert!(error.to_string().contains("Names.Put"), "{error}");
    }

    #[tokio::test]
    async fn methods_keep_their_names() -> Outcome {
        let mock = NamesMock::default();
        mock.identity.answers(|Q(number)| Ok(number));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let system = System::builder().node(1, listener.local_addr()?).own(1);
        let system = system.on_listener(listener)?.add_service(mock).serve();
        let nodes = system.configuration();
        assert_eq!(nodes.nodes()[0].identity(Q(1)).await?, 1);
        Ok(system.stop().await?)
    }
}
