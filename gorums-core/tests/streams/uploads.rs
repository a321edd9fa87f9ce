//! Uploads to a single node and to a quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::stream::{self, StreamExt};
use gorums_core::codegen::prost;
use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{
    CallType, Code, Method, NodeErrorKind, NodeTarget, QuorumError, Server, Status, UploadMethod,
};
use test_support::{cluster_of, service_fn};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::world::{
    Blobs, DIALLED, MIB, PING, PUT, Part, REMOTE, SECOND, WAYS, World, cluster, part, parts, ping, put,
};

/// Starts an upload of 10 parts, and returns once the handler has read one part and paused.
async fn paused(world: &World) -> JoinHandle<Result<u64, QuorumError>> {
    world.blobs.paused.send_replace(true);
    let taken = Arc::new(AtomicU64::new(0));
    let count = taken.clone();
    let upload = tokio::spawn(
        put(&world.nodes, parts(10, MIB).inspect(move |_| _ = count.fetch_add(1, SeqCst))).all(),
    );

    sleep(2 * SECOND).await;
    assert!((2..=4).contains(&taken.load(SeqCst)), "{taken:?}");
    upload
}

async fn resume(world: &World, upload: JoinHandle<Result<u64, QuorumError>>) {
    sleep(SECOND / 10).await;
    world.blobs.paused.send_replace(false);
    assert_eq!(upload.await.unwrap().unwrap(), 10);
}

#[tokio::test(start_paused = true)]
async fn uploads_of_any_size_are_delivered() {
    for &way in WAYS {
        let world = World::start(way).await;
        for (count, len) in [(0, 0), (1, 0), (10_000, 10), (5, 3 * MIB)] {
            let one = NodeTarget::upload(&world.nodes.nodes()[0], &PUT, parts(count, len)).no_timeout();
            let (one, all) = tokio::join!(one, put(&world.nodes, parts(count, len)).all());
            assert_eq!(one.unwrap(), count);
            assert_eq!(all.unwrap(), count);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_handler_delays_only_its_own_upload() {
    for &way in WAYS {
        let world = World::start(way).await;
        let upload = paused(&world).await;
        ping(&world.nodes).await;
        resume(&world, upload).await;
    }
}

#[tokio::test(start_paused = true)]
async fn calls_and_uploads_share_saturated_link() {
    let (cluster, nodes, [_]) = cluster().await;
    cluster.faults(1).set(Direction::ToServer, Traffic::Limit(10 << 20));

    tokio::spawn(put(&nodes, parts(u64::MAX, MIB / 16)).all());
    sleep(3 * SECOND).await;

    timeout(SECOND, ping(&nodes)).await.unwrap();
    assert_eq!(put(&nodes, parts(2, MIB)).timeout(3 * SECOND).all().await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn interrupted_upload_never_looks_complete_to_handler() {
    for &way in WAYS {
        let World { nodes, blobs, .. } = &World::start(way).await;
        let endless = || parts(3, 10).chain(stream::pending());
        timeout(SECOND, put(nodes, endless()).all()).await.unwrap_err();
        assert_eq!(blobs.ends().await, [Code::Cancelled]);

        let _unpolled = put(nodes, endless()).timeout(SECOND).all();
        assert_eq!(blobs.ends().await, [Code::DeadlineExceeded]);

        for (last, text) in [(Err("a bad disk"), "a bad disk"), (Ok(part(3, 65 * MIB)), "max_message_size")] {
            let error =
                put(nodes, parts(3, MIB).map(Ok).chain(stream::iter([last]))).all().await.unwrap_err();
            assert!(error.nodes()[0].is_ambiguous(), "{error}");
            let message = error.nodes()[0].to_string();
            assert!(message.contains("the caller aborted the upload") && message.contains(text), "{error}");
            assert!(!message.contains("the node answered"), "{error}");
            assert_eq!(blobs.ends().await, [Code::Cancelled]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_chunk_fails_upload_with_data_loss() {
    let mut cluster =
        Cluster::in_memory(1, |_| Server::builder().max_message_size(1000).add_service(Blobs::default()))
            .await;
    let nodes = cluster.configuration();

    let error = put(&nodes, stream::iter([part(0, 10), part(1, 2000)])).all().await.unwrap_err();
    assert_eq!(error.nodes()[0].status().unwrap().code(), Code::DataLoss);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn mismatched_method_definitions_cause_errors() {
    static SINGLE: Method<Part, u64> = Method::prost(PUT.name(), CallType::Rpc);
    static MANY: UploadMethod<u64, u64> =
        UploadMethod::with_codecs(PING.name(), CallType::Upload, prost(), prost());
    static UNKNOWN: UploadMethod<u64, u64> =
        UploadMethod::with_codecs("test.No", CallType::Upload, prost(), prost());
    static TEXTS: UploadMethod<String, u64> =
        UploadMethod::with_codecs(PUT.name(), CallType::Upload, prost(), prost());

    for &way in WAYS {
        let world = World::start(way).await;
        let node = &world.nodes.nodes()[0];
        for (result, code) in [
            (NodeTarget::rpc(node, &SINGLE, part(0, 0)).await, Code::InvalidArgument),
            (NodeTarget::upload(node, &MANY, stream::repeat(1)).await, Code::InvalidArgument),
            (NodeTarget::upload(node, &UNKNOWN, stream::repeat(1)).await, Code::Unimplemented),
            (NodeTarget::upload(node, &TEXTS, stream::repeat("x".to_owned())).await, Code::DataLoss),
        ] {
            assert_eq!(result.unwrap_err().status().unwrap().code(), code);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn upload_continues_on_retired_stream() {
    for &way in REMOTE {
        let world = World::start(way).await;
        let upload = paused(&world).await;

        world.front.go_away();
        sleep(SECOND).await;
        ping(&world.nodes).await;

        resume(&world, upload).await;
        sleep(2 * SECOND).await;
        assert_eq!(world.front.connections(), [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn upload_is_not_resent_after_connection_loss() {
    for &way in REMOTE {
        let world = World::start(way).await;
        let upload = paused(&world).await;

        world.front.cut();
        let error = upload.await.unwrap().unwrap_err();
        assert!(matches!(error.nodes()[0].kind(), NodeErrorKind::ConnectionLost));

        world.blobs.paused.send_replace(false);
        assert_eq!(world.blobs.ends().await, [Code::Cancelled]);
    }
}

#[tokio::test(start_paused = true)]
async fn upload_finishes_while_either_end_drains() {
    for &way in DIALLED {
        let world = World::start(way).await;
        let upload = paused(&world).await;
        tokio::join!(world.server.shutdown(), resume(&world, upload));

        let world = World::start(way).await;
        let upload = paused(&world).await;
        tokio::join!(world.nodes.close(), resume(&world, upload));
    }
}

#[tokio::test(start_paused = true)]
async fn distant_node_receives_rest_of_upload_after_quorum() {
    for count in [1, 30] {
        let (mut cluster, _, blobs) = cluster::<3>().await;
        cluster.faults(3).set_both(Traffic::Delay(SECOND / 10));
        let nodes = cluster.configure(|builder| builder).unwrap();

        assert_eq!(put(&nodes, parts(count, MIB)).majority().await.unwrap(), count);
        nodes.close().await;

        assert_eq!(blobs[2].ends().await, [Code::Ok]);
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn source_error_after_leaving_node_behind_is_not_a_timeout() {
    let (cluster, nodes, blobs) = cluster::<3>().await;
    blobs[2].paused.send_replace(true);

    let breaks = parts(20, MIB).map(Ok).chain(stream::iter([Err(std::io::Error::other("no disk"))]));
    let error = put(&nodes, breaks).majority().await.unwrap_err();
    assert_eq!(error.kind(), gorums_core::QuorumErrorKind::Incomplete, "{error:#}");

    blobs[2].paused.send_replace(false);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn stalled_node_is_dropped_only_if_quorum_remains() {
    let (mut cluster, nodes, blobs) = cluster::<3>().await;
    blobs[2].paused.send_replace(true);

    let start = Instant::now();
    assert_eq!(put(&nodes, parts(20, MIB)).majority().await.unwrap(), 20);
    assert_eq!(start.elapsed().as_secs(), 2);
    assert_eq!(nodes.nodes()[2].stats().missed, 1);

    let replies = put(&nodes, parts(20, MIB)).patience(SECOND).replies().into_map().await;
    assert_eq!(replies.values().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false]);

    // With node 1 down, the stalled node is needed for a quorum, so the upload waits for it.
    cluster.stop(1).await;
    let upload = tokio::spawn(put(&nodes, parts(20, MIB)).majority());
    sleep(60 * SECOND).await;
    blobs[2].paused.send_replace(false);
    assert_eq!(upload.await.unwrap().unwrap(), 20);
    assert_eq!(blobs[2].ends().await, [Code::Cancelled, Code::Cancelled, Code::Ok]);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn hung_node_backlog_is_bounded_for_short_uploads() {
    let (cluster, nodes, blobs) = cluster::<3>().await;
    cluster.faults(3).set_both(Traffic::Hold);

    let start = Instant::now();
    for _ in 0..40 {
        put(&nodes, parts(1, MIB)).majority().await.unwrap();
    }
    assert!(
        start.elapsed() < SECOND / 4,
        "uploads should wait for the node only once: {:?}",
        start.elapsed()
    );

    cluster.faults(3).set_both(Traffic::Forward);
    let completed = blobs[2].ends().await.into_iter().filter(|end| *end == Code::Ok).count();
    assert_eq!(completed, 15);
    assert_eq!(nodes.nodes()[2].stats().missed, 25);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn upload_unfinished_after_quorum_counts_as_one_miss() {
    for cause in ["deadline", "broken stream", "shutdown", "nothing"] {
        // The node receives all of the short upload, but only part of the long one.
        for (count, len) in [(2, 10), (6, MIB)] {
            let (mut cluster, nodes, blobs) = cluster::<3>().await;
            blobs[2].paused.send_replace(true);
            put(&nodes, parts(count, len)).timeout(20 * SECOND).majority().await.unwrap();
            sleep(SECOND).await;

            match cause {
                "deadline" => {
                    sleep(30 * SECOND).await;
                    assert_eq!(nodes.nodes()[2].stats().missed, 1);
                }
                "broken stream" => cluster.faults(3).reset(),
                "shutdown" => cluster.stop(3).await,
                _ => {}
            }

            blobs[2].paused.send_replace(false);
            sleep(60 * SECOND).await;
            assert_eq!(nodes.nodes()[2].stats().missed, u64::from(cause != "nothing"), "{cause}, {len}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn any_error_is_ambiguous_once_handler_has_read_a_chunk() {
    for read in [0, 2] {
        // The handler reads `read` parts, then fails with a status that normally means that the call had no
        // effect.
        let service = service_fn(move |methods| {
            methods.upload(&PUT, &Arc::new(read), async |count, _context, mut parts| {
                for _ in 0..*count {
                    parts.message().await?;
                }
                Err(Status::out_of_range("too much"))
            });
        });

        let mut cluster = cluster_of(&[service]).await;
        let error = put(&cluster.configuration(), parts(5, 10)).all().await.unwrap_err();

        assert_eq!(error.is_ambiguous(), read > 0);
        assert_eq!(error.nodes()[0].status().unwrap().code(), Code::OutOfRange);
    }
}

#[tokio::test(start_paused = true)]
async fn expired_call_handle_does_not_keep_retired_stream_open() {
    for &way in DIALLED {
        let world = World::start(way).await;
        world.blobs.paused.send_replace(true);
        let mut upload = put(&world.nodes, parts(10, MIB)).timeout(SECOND).all();
        timeout(SECOND / 2, &mut upload).await.unwrap_err();
        let _replies = crate::world::get(&world.nodes, 100, MIB).timeout(SECOND).send();
        sleep(SECOND / 4).await;

        world.front.go_away();
        world.blobs.paused.send_replace(false);
        sleep(10 * SECOND).await;
        ping(&world.nodes).await;

        assert_eq!(world.front.connections(), [1, 1]);
    }
}

/// G2: these uploads are tiny, so it is their number rather than their size that fills the backlog.
#[tokio::test(start_paused = true)]
async fn tiny_uploads_leave_hung_node_behind() {
    let (mut cluster, _, _) = cluster::<3>().await;
    let nodes = cluster.configure(|builder| builder.queue_limit(MIB)).unwrap();
    ping(&nodes).await;

    for (node, traffic) in [(1, Traffic::Delay(SECOND / 1000)), (3, Traffic::Hold)] {
        cluster.faults(node).set(Direction::ToServer, traffic);
    }

    for _ in 0..400 {
        timeout(2 * SECOND, put(&nodes, parts(1, 1)).majority())
            .await
            .expect("the upload was delayed")
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn upload_with_lost_opening_request_frees_its_backlog_space() {
    let (mut cluster, _, blobs) = cluster::<3>().await;
    let nodes = cluster.configure(|builder| builder.queue_limit(2_000).jitter_seed(1)).unwrap();
    ping(&nodes).await;
    let upload = || put(&nodes, parts(1, 1)).no_timeout().majority();

    cluster.faults(3).set_both(Traffic::Hold);
    upload().await.unwrap();
    let (blocked, ()) = tokio::join!(upload(), async {
        sleep(SECOND / 100).await;
        cluster.faults(3).reset();
        sleep(SECOND / 100).await;
        cluster.faults(3).set_both(Traffic::Delay(SECOND / 2));
    });
    blocked.unwrap();

    sleep(10 * SECOND).await;
    timeout(SECOND / 10, upload()).await.expect("the backlog should have room").unwrap();
    assert_eq!(blobs[2].ends().await, [Code::Ok]);
    assert_eq!(nodes.nodes()[2].stats().missed, 2);
}

#[tokio::test(start_paused = true)]
async fn node_can_reply_before_upload_ends() {
    let (cluster, nodes, blobs) = cluster::<2>().await;
    blobs[0].enough.store(2, SeqCst);

    let replies = put(&nodes, parts(20, MIB)).replies().into_map().await;
    assert_eq!(replies.into_values().map(Result::unwrap).collect::<Vec<_>>(), [2, 20]);

    assert_eq!(put(&nodes, parts(u64::MAX, MIB)).first().await.unwrap(), 2);
    assert_eq!(blobs[1].ends().await, [Code::Ok, Code::Cancelled]);
    cluster.finish().await;
}

/// A lost wake-up between threads would make a call run into its deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn concurrent_streams_complete_on_multi_threaded_runtime() {
    let (_cluster, nodes, _) = cluster::<3>().await;
    let tasks = [500, 5000, 50_000, MIB].map(|len| {
        let nodes = nodes.clone();
        let count = 8 * MIB / len;
        tokio::spawn(async move {
            let replies = crate::world::get(&nodes, count as u64, len).send().successes().count();
            let (replies, stored) = tokio::join!(replies, put(&nodes, parts(count as u64, len)).all());
            assert_eq!(replies, 3 * count);
            assert_eq!(stored.unwrap(), count as u64);
        })
    });
    futures_util::future::try_join_all(tasks).await.unwrap();
}
