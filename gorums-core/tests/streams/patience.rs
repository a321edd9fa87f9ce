//! G2: how long calls wait for a replica that they do not need. The tests check both the data that the
//! replica stores and the latency that the callers see.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, ConfigurationBuilder, Requests, Status};
use test_support::{MIB, MS, SECOND, answering, cluster_of};
use tokio::time::{Instant, sleep};

const HANGS: Duration = Duration::from_secs(3_600);
/// How long a healthy disk takes to write a block.
const HEALTHY: Duration = Duration::from_millis(6);

#[gorums_macros::service(package = "test", crate = "::gorums_core")]
trait Disk {
    #[quorumcall]
    async fn write(&self, block: Bytes) -> Result<(), Status>;
    #[quorumcall(upload)]
    async fn put(&self, blocks: Requests<Bytes>) -> Result<(), Status>;
}

/// Returns how long a disk takes to write a block, given the block's index in its file or the write's
/// sequence number.
type Speed = Box<dyn Fn(u64) -> Duration + Send>;

struct Drive {
    speed: Mutex<Speed>,
    stored: AtomicU64,
}

impl Drive {
    fn healthy() -> Arc<Self> {
        Arc::new(Self { speed: Mutex::new(Box::new(|_| HEALTHY)), stored: AtomicU64::new(0) })
    }

    fn set_speed(&self, speed: impl Fn(u64) -> Duration + Send + 'static) {
        *self.speed.lock().unwrap() = Box::new(speed);
    }

    fn pause_at(&self, blocks: &'static [u64], pause: Duration) {
        self.set_speed(move |block| if blocks.contains(&block) { pause } else { HEALTHY });
    }

    async fn write_block(&self, number: u64) {
        let time = self.speed.lock().unwrap()(number);
        sleep(time).await;
    }

    /// Waits for all stragglers to end, then returns how many files and writes the disk has stored.
    async fn stored(&self) -> u64 {
        sleep(60 * SECOND).await;
        self.stored.load(SeqCst)
    }
}

impl Disk for Drive {
    async fn write(&self, _: Bytes) -> Result<(), Status> {
        self.write_block(self.stored.load(SeqCst)).await;
        self.stored.fetch_add(1, SeqCst);
        Ok(())
    }

    async fn put(&self, mut blocks: Requests<Bytes>) -> Result<(), Status> {
        let mut number = 0;
        while blocks.message().await?.is_some() {
            self.write_block(number).await;
            number += 1;
        }
        self.stored.fetch_add(1, SeqCst);
        Ok(())
    }
}

/// Starts three replicas, and returns the third one's disk so that the test can slow it down.
async fn replicas(
    configure: impl FnOnce(ConfigurationBuilder) -> ConfigurationBuilder,
) -> (Cluster, Configuration, Arc<Drive>) {
    let third = Drive::healthy();
    let disks = [Drive::healthy(), Drive::healthy(), third.clone()];
    let mut cluster = cluster_of(&disks.map(DiskServer::from_arc)).await;
    let nodes = cluster.configure(configure).unwrap();
    nodes.wait_connected().await.unwrap();
    (cluster, nodes, third)
}

fn block() -> Bytes {
    vec![0; MIB / 4].into()
}

fn file(blocks: usize) -> BoxStream<'static, Bytes> {
    stream::repeat(block()).take(blocks).boxed()
}

fn file_of_unknown_length(blocks: usize) -> BoxStream<'static, Bytes> {
    file(blocks).filter(|_| async { true }).boxed()
}

/// Uploads `file` to a majority, and returns how long the upload took.
async fn put(nodes: &Configuration, file: BoxStream<'static, Bytes>, timeout: Duration) -> Duration {
    let start = Instant::now();
    nodes.put(file).timeout(timeout).majority().await.unwrap();
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn briefly_pausing_replica_receives_every_file() {
    for (blocks, pause, gap) in [(&[0][..], 1_900, 60), (&[16], 1_000, 0), (&[5, 45], 1_500, 1)] {
        let (_cluster, nodes, disk) = replicas(|builder| builder).await;
        disk.pause_at(blocks, pause * MS);

        for _ in 0..3 {
            put(&nodes, file(90), 5 * SECOND).await;
            sleep(gap * SECOND).await;
        }
        assert_eq!(disk.stored().await, 3, "{pause} ms at {blocks:?}");
    }

    let (_cluster, nodes, disk) = replicas(|builder| builder).await;
    disk.pause_at(&[16], 1_500 * MS);
    put(&nodes, file_of_unknown_length(64), 5 * SECOND).await;
    assert_eq!(disk.stored().await, 1);
}

#[tokio::test(start_paused = true)]
async fn half_speed_replica_receives_every_write() {
    for is_each in [false, true] {
        let (_cluster, nodes, disk) = replicas(|builder| builder).await;
        disk.set_speed(|_| 2 * HEALTHY);

        for _ in 0..400 {
            if is_each {
                let each = nodes.each(|node| node.write(Bytes::new()));
                each.max_stragglers(64).majority().await.unwrap();
            } else {
                nodes.write(block()).majority().await.unwrap();
            }
        }

        assert_eq!(disk.stored().await, 400, "each: {is_each}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_wait_about_100_ms_for_full_queue() {
    let (_cluster, nodes, disk) = replicas(|builder| builder).await;
    disk.set_speed(|_| HANGS);

    let mut longest = Duration::ZERO;
    for _ in 0..100 {
        let start = Instant::now();
        nodes.write(block()).majority().await.unwrap();
        longest = longest.max(start.elapsed());
    }

    assert!((100 * MS..170 * MS).contains(&longest), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_or_hung_replica_is_not_waited_for_again_until_it_keeps_up() {
    for (from, time) in [(0, HANGS), (30, HANGS), (0, 20 * HEALTHY)] {
        let (_cluster, nodes, disk) = replicas(|builder| builder).await;
        disk.set_speed(move |block| if block < from { HEALTHY } else { time });

        assert!(put(&nodes, file(80), 5 * SECOND).await > 2 * SECOND);

        for gap in [0, 60] {
            sleep(gap * SECOND).await;
            let took = put(&nodes, file(80), 5 * SECOND).await;
            assert!(took < 80 * HEALTHY + 200 * MS, "{took:?} with {time:?} from block {from}");
        }
        assert_eq!(disk.stored().await, 0);

        for pause in [HEALTHY, SECOND] {
            disk.pause_at(&[0], pause);
            put(&nodes, file(50), 5 * SECOND).await;
        }
        assert_eq!(disk.stored().await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_for_slow_replica_never_makes_upload_time_out() {
    for time in [HANGS, 4 * HEALTHY, 11 * MS] {
        // The two healthy replicas need 900 ms to store the file.
        for (file, timeout) in [(file(150), 1_000 * MS), (file_of_unknown_length(150), 1_400 * MS)] {
            let (_cluster, nodes, disk) = replicas(|builder| builder).await;
            disk.set_speed(move |_| time);
            put(&nodes, file, timeout).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handler_waiting_for_replica_still_replies_in_time() {
    for is_each in [false, true] {
        let (_cluster, nodes, disk) = replicas(|builder| builder.queue_limit(MIB)).await;
        disk.set_speed(|_| HANGS);

        let coordinator = answering(&DiskMethods::WRITE, nodes, move |nodes, context, _| async move {
            let _keeps_turn = context;
            if is_each {
                let each = nodes.each(async |node| {
                    sleep(if node.id() == 3 { HANGS } else { HEALTHY }).await;
                    Ok::<_, Status>(())
                });
                each.max_stragglers(1).majority().await?;
            } else {
                nodes.write(block()).majority().await?;
            }
            sleep(HEALTHY).await;
            Ok(())
        });

        let client = Configuration::builder().local_node(9, coordinator).connect().await.unwrap();
        // The calls with the long timeout leave stragglers that fill the backlog.
        for timeout in [5 * SECOND, 60 * MS, 60 * MS].repeat(25) {
            client.write(block()).timeout(timeout).all().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn short_pauses_option_shortens_wait_for_slow_replica() {
    let (_cluster, nodes, disk) = replicas(|builder| builder.short_pauses(true)).await;
    disk.pause_at(&[16], SECOND);
    let took = put(&nodes, file(64), 5 * SECOND).await;
    assert!(took < 64 * HEALTHY + 170 * MS, "{took:?}");

    disk.set_speed(|_| 2 * HEALTHY);
    let start = Instant::now();
    for _ in 0..400 {
        let each = nodes.each(|node| node.write(Bytes::new()));
        each.max_stragglers(64).majority().await.unwrap();
    }
    assert!(start.elapsed() < 500 * HEALTHY, "{:?}", start.elapsed());
}
