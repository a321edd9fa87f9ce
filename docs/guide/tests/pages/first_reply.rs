//! Tests what the guide says about calls that wait for one reply: long polls, `NOT_FOUND`, and reading a
//! reply after the deadline.

use std::time::Duration;

use futures_util::StreamExt;
use gorums::testing::Cluster;
use gorums::{Code, NodeErrorKind, Server, ServerContext, Stage, Status};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The default of `max_concurrent_requests`.
const HANDLER_LIMIT: usize = 1_024;

#[gorums::service(package = "guide")]
pub trait Mailbox {
    #[quorumcall(concurrent)]
    async fn wait(&self, ctx: &ServerContext) -> Result<String, Status>;
    #[quorumcall(idempotent)]
    async fn get(&self) -> Result<String, Status>;
    #[quorumcall]
    async fn ping(&self) -> Result<(), Status>;
}

struct Replica {
    letter: Option<String>,
}

impl Mailbox for Replica {
    async fn wait(&self, ctx: &ServerContext) -> Result<String, Status> {
        if self.letter.is_none() {
            ctx.cancelled().await;
        }
        self.get().await
    }

    async fn get(&self) -> Result<String, Status> {
        self.letter.clone().ok_or_else(|| Status::not_found("no letter"))
    }

    async fn ping(&self) -> Result<(), Status> {
        Ok(())
    }
}

/// Starts three nodes, of which only node 3 has a letter.
async fn start() -> Cluster {
    Cluster::in_memory(3, |id| {
        let letter = (id == 3).then(|| "hello".to_owned());
        Server::builder().add_service(MailboxServer::new(Replica { letter }))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn parked_polls_block_calls_with_the_same_order_key() {
    let mut cluster = start().await;
    let nodes = cluster.configuration();
    let loser = nodes.node(1).unwrap();

    for _ in 1..HANDLER_LIMIT {
        nodes.wait().timeout(MINUTE).first().await.unwrap();
    }
    loser.ping().await.unwrap();
    nodes.wait().timeout(MINUTE).first().await.unwrap();

    let error = loser.ping().await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error:#}");
    loser.ping().order_key(1).await.unwrap();

    sleep(MINUTE).await;
    loser.ping().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropping_the_replies_cancels_the_other_polls() {
    let mut cluster = start().await;
    let nodes = cluster.configuration();

    for _ in 0..2 * HANDLER_LIMIT {
        let mut replies = nodes.wait().timeout(MINUTE).send().successes();
        assert!(replies.next().await.is_some());
    }

    nodes.ping().all().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn not_found_ends_a_failover_but_not_a_staged_call() {
    let mut cluster = start().await;
    let nodes = cluster.configuration();
    nodes.wait_connected().await.unwrap();
    let started = Instant::now();

    let failover = nodes.node(1).unwrap().get().failover(&nodes).await;
    let staged = nodes.get().staged(Stage::balanced().in_order()).first().await;

    assert_eq!(failover.unwrap_err().code(), Some(Code::NotFound));
    assert_eq!(staged.unwrap(), "hello");
    assert_eq!(started.elapsed(), Duration::ZERO, "the staged call should not wait for a hedge");
}

#[tokio::test(start_paused = true)]
async fn replies_count_if_they_are_read_after_the_deadline() {
    let mut cluster = start().await;
    let replies = cluster.configuration().ping().timeout(SECOND).send();

    sleep(MINUTE).await;

    replies.all().await.unwrap();
}
