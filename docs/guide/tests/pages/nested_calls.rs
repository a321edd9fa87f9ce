//! Tests the guide's warnings about calls made from handlers: drop guards in "Ordering and cancellation", and
//! timeouts in "Failures".

use std::time::Duration;

use gorums::testing::{Cluster, Traffic};
use gorums::{Configuration, NodeError, NodeErrorKind, ServerContext, Status};
use guide::{Memory, RegisterClient, RegisterServer, value};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);
const SHORT_DRAIN: Duration = SECOND;
const LONG_DRAIN: Duration = Duration::from_secs(30);

#[gorums::service]
trait Coordinator {
    /// Holds a guard for this many seconds, or until the shutdown signal.
    #[rpc]
    async fn work(&self, ctx: &ServerContext, seconds: u32) -> Result<(), Status>;

    /// Reads from all members, with a timeout of this many seconds.
    #[rpc]
    async fn read_all(&self, ctx: &ServerContext, seconds: u32) -> Result<(), Status>;
}

struct Member {
    members: Configuration,
    shutdown: CancellationToken,
}

/// Writes version 1 on drop, to stand in for releasing a lock.
struct Guard<'a>(&'a Configuration);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        drop(self.0.write(value("unlocked", 1)).uncancellable().send());
    }
}

impl Coordinator for Member {
    async fn work(&self, ctx: &ServerContext, seconds: u32) -> Result<(), Status> {
        ctx.release();
        let _guard = Guard(&self.members);
        self.shutdown.run_until_cancelled(sleep(seconds * SECOND)).await;
        Ok(())
    }

    async fn read_all(&self, ctx: &ServerContext, seconds: u32) -> Result<(), Status> {
        ctx.release();
        self.members.read(()).timeout(seconds * SECOND).all().await?;
        Ok(())
    }
}

struct Fixture {
    cluster: Cluster,
    shutdown: CancellationToken,
}

impl Fixture {
    async fn start(drain_timeout: Duration) -> Self {
        let shutdown = CancellationToken::new();
        let signal = shutdown.clone();
        let cluster = Cluster::of_systems_with(
            3,
            move |_, system| system.configuration(Configuration::builder().drain_timeout(drain_timeout)),
            move |bound| {
                let member = Member { members: bound.configuration().clone(), shutdown: signal.clone() };
                bound
                    .add_service(CoordinatorServer::new(member))
                    .add_service(RegisterServer::new(Memory::default()))
            },
        );
        Self { cluster: cluster.await, shutdown }
    }

    /// Makes member 1 call its own `work` handler, and returns once that handler is running.
    async fn start_work(&self, seconds: u32) {
        let local_node = self.cluster.system(1).configuration().node(1).unwrap();
        tokio::spawn(local_node.work(seconds).no_timeout().send());
        sleep(SECOND).await;
    }

    /// Stops member 1, and returns whether the write from its drop guard reached the other members.
    async fn stop_unlocks(mut self) -> bool {
        self.cluster.stop(1).await;
        let others = self.cluster.configuration().without([1]);
        others.read(()).newest().await.unwrap().version == 1
    }

    /// Calls member 1 with a timeout of 2 s while member 3 hangs.
    async fn read_with_hung_replica(mut self, nested_seconds: u32) -> NodeError {
        let nodes = self.cluster.configuration();
        nodes.wait_connected().await.unwrap();
        self.cluster.faults(3).set_both(Traffic::Hold);

        nodes.node(1).unwrap().read_all(nested_seconds).timeout(2 * SECOND).await.unwrap_err()
    }
}

#[tokio::test(start_paused = true)]
async fn lock_is_not_released_if_handler_outlasts_drain_timeout() {
    let fixture = Fixture::start(SHORT_DRAIN).await;
    fixture.start_work(8).await;

    assert!(!fixture.stop_unlocks().await);
}

#[tokio::test(start_paused = true)]
async fn lock_is_released_if_handler_stops_on_shutdown_signal() {
    let fixture = Fixture::start(SHORT_DRAIN).await;
    fixture.start_work(8).await;

    fixture.shutdown.cancel();

    assert!(fixture.stop_unlocks().await);
}

#[tokio::test(start_paused = true)]
async fn lock_is_released_if_handler_ends_within_drain_timeout() {
    let fixture = Fixture::start(LONG_DRAIN).await;
    fixture.start_work(8).await;

    assert!(fixture.stop_unlocks().await);
}

#[tokio::test(start_paused = true)]
async fn lock_is_not_released_after_ten_seconds_despite_longer_drain_timeout() {
    let fixture = Fixture::start(LONG_DRAIN).await;
    fixture.start_work(15).await;

    assert!(!fixture.stop_unlocks().await);
}

#[tokio::test(start_paused = true)]
async fn error_omits_hung_replica_when_deadline_is_inherited() {
    let fixture = Fixture::start(SHORT_DRAIN).await;

    let error = fixture.read_with_hung_replica(5).await;

    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error:#}");
    assert!(!format!("{error:#}").contains("node 3"), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn error_names_hung_replica_when_nested_timeout_is_shorter() {
    let fixture = Fixture::start(SHORT_DRAIN).await;

    let error = fixture.read_with_hung_replica(1).await;

    assert!(format!("{error:#}").contains("node 3"), "{error:#}");
}
