//! The test fixture: a server and a healthy client, which must keep working while other clients are rejected.

use std::future::Future;
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{
    ClientTls, Configuration, ConfigurationBuilder, Node, NodeError, NodeErrorKind, Server, ServerBuilder,
    ServerTls,
};
use test_support::Log;
use tokio::time::{Instant, sleep};
use tracing::Level;
use tracing::subscriber::DefaultGuard;

use crate::common::Servers;
use crate::common::{ECHO, OnNode, Test, text};

/// The time limit for a client to learn that it was rejected.
const REJECTION_LIMIT: Duration = Duration::from_secs(2);
/// The maximum latency of the healthy client's calls.
const MAX_LATENCY: Duration = Duration::from_millis(100);

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) log: Log,
    healthy: Configuration,
    _capturing: DefaultGuard,
}

impl Fixture {
    /// Starts one in-memory server at `node1`, and connects the healthy client to it.
    pub(crate) async fn new(
        server: impl Fn(ServerBuilder) -> ServerBuilder + Send + Sync + 'static,
        healthy: impl FnOnce(ConfigurationBuilder) -> ConfigurationBuilder,
    ) -> Self {
        let (log, capturing) = Log::capture(Level::WARN);
        let test = Test::new(1);
        let server: Servers = Box::new(move |_| server(Server::builder().add_service(test.clone())));
        let mut cluster = Cluster::in_memory(1, server).await;

        let healthy = cluster.configure(healthy).unwrap();
        healthy.wait_connected().await.unwrap();
        Self { cluster, log, healthy, _capturing: capturing }
    }

    pub(crate) async fn with_tls(server: ServerTls, healthy: ClientTls) -> Self {
        Self::new(move |builder| builder.tls(server.clone()), |builder| builder.tls(healthy)).await
    }

    pub(crate) fn configure(
        &mut self,
        options: impl FnOnce(ConfigurationBuilder) -> ConfigurationBuilder,
    ) -> Configuration {
        self.cluster.configure(options).unwrap()
    }

    pub(crate) fn healthy(&self) -> &Node {
        self.healthy.node(1).unwrap()
    }

    /// Runs `work` while the healthy client keeps making calls, and asserts that they all succeed promptly.
    pub(crate) async fn undisturbed<T>(&self, work: impl Future<Output = T>) -> T {
        let node = self.healthy();
        let calls = async {
            loop {
                let start = Instant::now();
                node.rpc(&ECHO, text("x")).await.unwrap();
                assert!(
                    start.elapsed() < MAX_LATENCY,
                    "the healthy client's call took {:?}",
                    start.elapsed()
                );
                sleep(Duration::from_millis(5)).await;
            }
        };

        let connections = node.stats().connections;
        let result = tokio::select! {
            result = work => result,
            () = calls => unreachable!(),
        };

        assert_eq!(node.stats().connections, connections, "the healthy client lost its connection");
        result
    }

    /// Asserts that every call from a client with these options fails promptly as `Unavailable`, with
    /// `reported` in the error. Each attempt must add one line containing `logged` to the server's log, and
    /// must not disturb the healthy client.
    pub(crate) async fn assert_rejects(
        mut self,
        options: &dyn Fn(ConfigurationBuilder) -> ConfigurationBuilder,
        reported: &str,
        logged: &str,
    ) {
        let refused = self.configure(options);
        let node = refused.node(1).unwrap();
        for _ in 0..10 {
            let error = self.undisturbed(failure(node)).await;
            assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
            assert!(format!("{error:#}").contains(reported), "{error}");
            assert!(!error.is_ambiguous(), "{error}");
        }

        refused.abort().await;
        self.undisturbed(sleep(Duration::from_secs(5))).await;
        let lines = self.log.take_lines("");
        assert!(!lines.is_empty(), "{lines:#?}");
        assert!(lines.iter().all(|line| line.contains(logged)), "{lines:#?}");

        // A new client's first call logs one line for each of its connection attempts.
        let once = self.configure(options);
        let node = once.node(1).unwrap();
        let error = self.undisturbed(failure(node)).await;
        let attempts = self.log.take_lines("refused a connection").len();
        assert!((1..=2).contains(&attempts), "{attempts} lines for {error}");

        drop(once);
        self.cluster.finish().await;
    }
}

/// Makes a call, asserts that it fails within [`REJECTION_LIMIT`], and returns the error.
pub(crate) async fn failure(node: &Node) -> NodeError {
    let start = Instant::now();
    let error = node.rpc(&ECHO, text("x")).await.unwrap_err();
    assert!(start.elapsed() < REJECTION_LIMIT, "the call took {:?} to fail with {error}", start.elapsed());
    error
}
