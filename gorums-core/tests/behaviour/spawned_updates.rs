//! Tests reply streams whose handlers move their `Updates` to a task and return.

use std::sync::Arc;
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{
    Code, Configuration, Next, NodeError, NodeErrorKind, Server, ServerBuilder, ServerCall, Status, Updates,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::common::{MS, SECOND};

#[gorums_macros::service(package = "test", crate = "::gorums_core")]
trait Rows {
    #[rpc(stream)]
    async fn scan(&self, fails: bool, rows: Updates<u64>) -> Result<(), Status>;
    async fn ping(&self) -> Result<(), Status>;
}

/// Hands each call's `Updates` to the test.
struct Handover(mpsc::UnboundedSender<Updates<u64>>);

impl Rows for Handover {
    async fn scan(&self, fails: bool, rows: Updates<u64>) -> Result<(), Status> {
        self.0.send(rows).unwrap();
        if fails { Err(Status::aborted("told to fail")) } else { Ok(()) }
    }

    async fn ping(&self) -> Result<(), Status> {
        Ok(())
    }
}

struct Fixture {
    cluster: Cluster,
    nodes: Configuration,
    senders: mpsc::UnboundedReceiver<Updates<u64>>,
}

impl Fixture {
    async fn remote(options: fn(ServerBuilder) -> ServerBuilder) -> Self {
        let (sender, senders) = mpsc::unbounded_channel();
        let service = Arc::new(Handover(sender));
        let server = move |_| options(Server::builder()).add_service(RowsServer::from_arc(service.clone()));

        let mut cluster = Cluster::in_memory(1, server).await;
        Self { nodes: cluster.configuration(), cluster, senders }
    }

    /// Returns a remote node, one with an interceptor, and the local node.
    async fn every_path() -> [Self; 3] {
        let (sender, senders) = mpsc::unbounded_channel();
        let local = Configuration::builder().local_node(1, RowsServer::new(Handover(sender)));

        [
            Self::remote(|server| server).await,
            Self::remote(|server| {
                server.interceptor(async |call: ServerCall, next: Next| next.run(call).await)
            })
            .await,
            Self { nodes: local.connect_lazy().unwrap(), senders, ..Self::remote(|server| server).await },
        ]
    }

    /// Starts a call. Returns its sender, and a future for its rows and its error.
    async fn scan(
        &mut self,
        fails: bool,
        timeout: Option<Duration>,
    ) -> (Updates<u64>, impl Future<Output = (Vec<u64>, Option<NodeError>)> + use<>) {
        let call = self.nodes.nodes()[0].scan(fails);
        let mut replies =
            if let Some(timeout) = timeout { call.timeout(timeout) } else { call.no_timeout() }.send();

        let reading = async move {
            let mut rows = Vec::new();
            while let Some(reply) = replies.next().await {
                match reply.result {
                    Ok(row) => rows.push(row),
                    Err(error) => return (rows, Some(error)),
                }
            }
            (rows, None)
        };
        (self.senders.recv().await.unwrap(), reading)
    }
}

fn code(error: Option<NodeError>) -> Code {
    error.unwrap().status().unwrap().code()
}

#[tokio::test(start_paused = true)]
async fn stream_releases_its_turn_and_ends_when_updates_is_dropped() {
    for mut fixture in Fixture::every_path().await {
        let (mut sender, reading) = fixture.scan(false, None).await;

        for row in 0..3 {
            fixture.nodes.nodes()[0].ping().await.unwrap();
            sender.send(row).await.unwrap();
        }
        drop(sender);

        let (rows, error) = reading.await;
        assert_eq!(rows, [0, 1, 2]);
        assert!(error.is_none(), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn handler_error_ends_the_stream_immediately() {
    for mut fixture in Fixture::every_path().await {
        let (mut sender, reading) = fixture.scan(true, None).await;

        assert_eq!(code(reading.await.1), Code::Aborted);

        sender.closed().await;
        assert_eq!(sender.send(0).await.unwrap_err().code(), Code::Cancelled);
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_task_fails_the_stream() {
    for mut fixture in Fixture::every_path().await {
        let (mut sender, reading) = fixture.scan(false, None).await;

        let task = tokio::spawn(async move {
            sender.send(0).await.unwrap();
            panic!("told to panic");
        });
        task.await.unwrap_err();

        let (rows, error) = reading.await;
        assert_eq!(rows, [0]);
        assert_eq!(code(error), Code::Internal);
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_and_deadline_end_a_stream_whose_sender_is_kept() {
    for mut fixture in Fixture::every_path().await {
        let (cancelled, reading) = fixture.scan(false, None).await;
        drop(reading);
        let (expired, _unread) = fixture.scan(false, Some(SECOND)).await;

        sleep(2 * SECOND).await;

        assert_eq!(fixture.cluster.server(1).unwrap().stats().handlers, 0);
        for mut sender in [cancelled, expired] {
            sender.closed().await;
            sender.send(0).await.unwrap_err();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_counts_towards_handler_limits() {
    let limits: [fn(ServerBuilder) -> ServerBuilder; 2] = [
        |server| server.max_concurrent_handlers("test.Rows.Scan", 1),
        |server| server.max_concurrent_requests(1),
    ];

    for limit in limits {
        let mut fixture = Fixture::remote(limit).await;
        let (first, _reading) = fixture.scan(false, None).await;
        let _second = fixture.nodes.nodes()[0].scan(false).send();

        sleep(SECOND).await;
        assert!(fixture.senders.is_empty(), "the second call should wait");

        drop(first);
        fixture.senders.recv().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_an_open_ended_stream_and_waits_for_a_bounded_one() {
    let mut fixture = Fixture::remote(|server| server).await;
    let (_kept, open_ended) = fixture.scan(false, None).await;
    let (mut sender, bounded) = fixture.scan(false, Some(5 * SECOND)).await;
    let server = fixture.cluster.server(1).unwrap();

    let start = Instant::now();
    let finish = async move {
        sleep(2 * SECOND).await;
        sender.send(0).await.unwrap();
    };
    let (stopped, ()) = tokio::join!(server.try_shutdown(), finish);

    assert_eq!(stopped, Ok(()));
    assert!(start.elapsed() < 2 * SECOND + 100 * MS);
    assert!(matches!(bounded.await, (rows, None) if rows == [0]));
    assert!(matches!(open_ended.await.1.unwrap().kind(), NodeErrorKind::ConnectionLost));
}
