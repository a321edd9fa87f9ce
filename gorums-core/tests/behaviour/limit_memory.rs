//! Requests that are waiting for a `max_concurrent_handlers` slot are exempt from `max_concurrent_requests`
//! only while they use little memory.

use std::time::Duration;

use bytes::Bytes;
use gorums_core::testing::Cluster;
use gorums_core::{CallOptions, Configuration, MetadataMap, Methods, Server, Status};
use tokio::time::{sleep, timeout};

const REQUESTS: usize = 64;
/// The memory that the threat model allows for waiting requests in excess of `max_concurrent_requests`.
const EXTRA_BYTES: usize = 4 << 20;

#[gorums_macros::service(package = "limit", crate = "::gorums_core")]
trait Disk {
    #[multicast(concurrent)]
    async fn write(&self, block: Bytes);
    /// Returns whether the block is the sole owner of its memory.
    #[quorumcall(concurrent)]
    async fn inspect(&self, block: Bytes) -> Result<bool, Status>;
}

impl Disk for () {
    async fn write(&self, _block: Bytes) {
        std::future::pending::<()>().await;
    }

    async fn inspect(&self, block: Bytes) -> Result<bool, Status> {
        sleep(Duration::from_secs(1)).await;
        Ok(block.is_unique())
    }
}

/// Sends blocks until the node stops accepting them.
async fn fill(nodes: &Configuration, block_len: usize) {
    let block = Bytes::from(vec![0; block_len]);
    while timeout(Duration::from_secs(1), nodes.write(block.clone()).no_timeout().all()).await.is_ok() {}
}

#[tokio::test(start_paused = true)]
async fn large_requests_stay_within_max_concurrent_requests() {
    for (block_len, metadata_len) in [(256 << 10, 0), (64 << 10, 0), (0, 12 << 10)] {
        let mut cluster = Cluster::in_memory(1, |_| {
            let server = Server::builder().add_service(DiskServer::new(())).max_concurrent_requests(REQUESTS);
            server.max_concurrent_handlers("limit.Disk.Write", 4)
        })
        .await;

        let mut metadata = MetadataMap::new();
        metadata.insert("padding", "x".repeat(metadata_len).parse().unwrap());
        fill(&cluster.configuration().with_options(CallOptions::new().metadata(metadata)), block_len).await;

        let extra = cluster.server(1).unwrap().stats().handlers - REQUESTS;
        let extra_bytes = extra * (block_len + metadata_len);
        assert!((EXTRA_BYTES / 2..=EXTRA_BYTES).contains(&extra_bytes), "{extra} of {block_len} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn large_local_requests_stay_within_max_concurrent_requests() {
    const BLOCK_LEN: usize = 1 << 20;
    let methods = Methods::from(DiskServer::new(())).max_concurrent_handlers("limit.Disk.Write", 4);
    let nodes = Configuration::builder().local_node(1, methods).connect_lazy().unwrap();

    fill(&nodes, BLOCK_LEN).await;

    // The limit is the default `max_concurrent_requests` (1,024), plus the same number of requests waiting
    // for their turn.
    let taken = nodes.nodes()[0].stats().queue.sent as usize;
    assert!(taken <= 2 * 1024 + EXTRA_BYTES / BLOCK_LEN, "{taken}");
}

#[tokio::test(start_paused = true)]
async fn small_waiting_request_does_not_retain_its_receive_buffer() {
    let server = |_| {
        Server::builder().add_service(DiskServer::new(())).max_concurrent_handlers("limit.Disk.Inspect", 1)
    };
    let mut cluster = Cluster::in_memory(1, server).await;
    let nodes = cluster.configuration();

    // The requests arrive in one buffer, and the last two have to wait.
    let [_running, waiting, _last] = [(); 3].map(|()| nodes.inspect(Bytes::from(vec![0; 100])).send());
    assert!(waiting.all().await.unwrap());
}
