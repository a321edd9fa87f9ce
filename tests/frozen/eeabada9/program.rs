//! Written against release eeabada9, for what it has added. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`, with the settings of `build.rs`.
#![allow(deprecated)]

mod codecs;
mod committees;
mod simulation;

use std::time::Duration;

use futures_util::stream;
use gorums::membership::{Members, View};
use gorums::testing::Cluster;
use gorums::{CallOptions, ClusterId, Replies, Requests, Server, ServerContext, Status, quorum};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const SECOND: Duration = Duration::from_secs(1);

/// The same program for each generator.
macro_rules! program {
    () => {
        pub const V: Value = Value { number: 7 };

        pub struct Echo;

        impl Register for Echo {
            async fn get(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
                assert!(value.number > 0, "zero");
                Ok(value)
            }
            async fn read(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
                Ok(value)
            }
            async fn sum(&self, _: &ServerContext, mut values: Requests<Value>) -> Result<Value, Status> {
                let mut number = 0;
                while let Some(value) = values.message().await? {
                    number += value.number;
                }
                Ok(Value { number })
            }
        }

        impl Lease for Echo {
            async fn grant(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
                Ok(value)
            }
        }

        #[tokio::test(start_paused = true)]
        async fn calls() -> Outcome {
            let mut cluster = Cluster::in_memory(3, |_| {
                let server = Server::builder().max_concurrent_handlers("Register.Read", 4);
                server.add_service(RegisterServer::new(Echo)).add_service(LeaseServer::new(Echo))
            })
            .await;
            let _ = gorums::Methods::default().max_concurrent_handlers("Register.Read", 4);
            let (nodes, parts) =
                (cluster.configuration(), || stream::iter([3, 4].map(|number| Value { number })));
            let (value, rest): (Value, Replies<Value>) = nodes.majority().read(V).with_stragglers().await?;
            assert_eq!((value, rest.into_map().await.len()), (V, 1));
            assert_eq!(nodes.majority().sum(parts()).with_stragglers().await?.0, V);
            assert_eq!(nodes.grant(V).essential(true).all().await?, V);
            assert_eq!(nodes.each(|node| node.get(V)).essential(true).all().await?, V);
            let _: CallOptions = CallOptions::default().essential(true);
            assert_eq!(nodes.nodes()[0].stats().wait, Duration::ZERO);

            let members = Members::new(nodes.clone());
            assert_eq!(members.call(|nodes| nodes.sum(parts())).decide(|_| quorum::all()).await?.len(), 3);
            let each = members.call(|nodes| nodes.each(|node| node.get(V)));
            assert_eq!(each.decide(|_| quorum::all()).await?.len(), 3);
            let _: fn(View, ClusterId) -> View = View::with_cluster_id;

            assert!(nodes.nodes()[0].get(Value { number: 0 }).await.is_err());
            assert_eq!(cluster.take_panics(), ["Register.Get: zero"]);
            cluster.finish().await;
            Ok(())
        }

        #[tokio::test(start_paused = true)]
        async fn mocks() -> Outcome {
            let mocks = RegisterMock::nodes(1);
            mocks[0].sum.answers(|values: Vec<Value>| Ok(Value { number: values.len() as u64 }));
            assert_eq!(mocks.configuration().sum(stream::iter([V, V])).all().await?.number, 2);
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
    gorums::include_proto!("register");
    program!();
}
