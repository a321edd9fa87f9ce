//! Cancellations, credit, replies and chunks are never blocked by requests that are waiting for their turn.

use std::future::pending;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use gorums_core::codegen::prost;
use gorums_core::testing::Traffic;
use gorums_core::{
    CallType, Code, MailboxOverflow, Method, NodeError, NodeErrorKind, NodeTarget, QuorumTarget, UploadMethod,
};
use test_support::{ServiceFn, cluster_of, connect, service_fn};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::world::{MIB, PING, Part, REMOTE, SECOND, WAYS, Way, World, part, parts};

/// A method whose handler briefly takes the lock while holding its turn.
static WRITE: Method<Part, ()> = Method::prost("test.Store.Write", CallType::Rpc);
/// A method whose handler holds its turn until it is cancelled.
static HOLD: Method<(), ()> = Method::prost("test.Store.Hold", CallType::Rpc);
/// Replies after 100 ms, unless it is cancelled first.
static NAP: Method<(), ()> = Method::prost("test.Store.Nap", CallType::Rpc).idempotent().concurrent();
/// A method whose handler holds its turn while it waits one second and then calls its caller back.
static ASK: Method<(), ()> = Method::prost("test.Store.Ask", CallType::Rpc);
/// Streams the requested number of MiB while holding the lock.
static DUMP: Method<u64, Part> = Method::prost("test.Store.Dump", CallType::StreamingQuorumCall);
/// Releases its turn, and returns `Ok` when it is cancelled.
static WATCH: Method<(), ()> = Method::prost("test.Store.Watch", CallType::StreamingQuorumCall);
/// Counts the parts while holding the lock. Returns `Ok` even if the upload fails.
static RESTORE: UploadMethod<Part, u64> =
    UploadMethod::with_codecs("test.Store.Restore", CallType::QuorumUpload, prost(), prost());

/// The default value of `max_concurrent_requests`.
const HANDLERS: usize = 1024;

fn store() -> ServiceFn {
    let lock = Arc::new(Mutex::new(()));
    service_fn(move |methods| {
        methods.two_way(&WRITE, &lock, async |lock, _context, _| {
            drop(lock.lock().await);
            Ok(())
        });

        methods.two_way(&HOLD, &lock, async |_, context, ()| {
            context.cancelled().await;
            Ok(())
        });

        methods.two_way(&NAP, &lock, async |_, context, ()| {
            if timeout(SECOND / 10, context.cancelled()).await.is_ok() {
                return Err(gorums_core::Status::cancelled("woken"));
            }
            Ok(())
        });

        methods.two_way(&ASK, &lock, async |_, context, ()| {
            sleep(SECOND).await;
            NodeTarget::rpc(context.caller().unwrap(), &PING, ()).await?;
            Ok(())
        });

        methods.streaming(&DUMP, &lock, async |lock, _context, count, mut updates| {
            let _locked = lock.lock().await;
            for number in 0..count {
                updates.send(part(number, MIB)).await?;
            }
            Ok(())
        });

        methods.streaming(&WATCH, &lock, async |_, context, (), _updates| {
            context.release();
            context.cancelled().await;
            Ok(())
        });

        methods.upload(&RESTORE, &lock, async |lock, _context, mut parts| {
            let _locked = lock.lock().await;
            let mut count = 0;
            while let Ok(Some(_)) = parts.message().await {
                count += 1;
            }
            Ok(count)
        });
    })
}

async fn start(way: Way) -> World {
    World::with_service(way, Some(store())).await
}

/// Runs `work` while three windows' worth of writes are queued behind it. The writes have no deadline, and
/// all of them must succeed.
async fn with_queued_writes<T>(world: &World, len: usize, work: impl Future<Output = T>) -> T {
    let write = |_| NodeTarget::rpc(&world.node, &WRITE, part(0, len)).no_timeout().into_future();
    let writes = async {
        sleep(SECOND / 2).await;
        join_all((0..12 * MIB / len).map(write)).await
    };

    let both = timeout(60 * SECOND, async { tokio::join!(work, writes) }).await;
    let (output, writes) = both.expect("the calls are stuck");
    assert!(writes.iter().all(Result::is_ok));
    output
}

/// Uploads five parts over five seconds.
async fn restore(world: &World) -> Result<u64, NodeError> {
    let slow = parts(5, 1 << 10).then(async |part| {
        sleep(SECOND).await;
        part
    });
    NodeTarget::upload(&world.node, &RESTORE, slow).no_timeout().await
}

#[tokio::test(start_paused = true)]
async fn chunks_overtake_requests_blocked_by_their_upload() {
    for &way in WAYS {
        let world = start(way).await;
        for len in [16 << 10, 4 * MIB - 1000] {
            assert_eq!(with_queued_writes(&world, len, restore(&world)).await.unwrap(), 5);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_overtake_requests_waiting_at_handler_limit() {
    for &way in WAYS {
        let world = start(way).await;
        let watch = |_| QuorumTarget::streaming_call(&world.nodes, &WATCH, ()).no_timeout().send();
        let _watches: Vec<_> = (1..HANDLERS).map(watch).collect();
        assert_eq!(with_queued_writes(&world, MIB, restore(&world)).await.unwrap(), 5);
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_overtakes_requests_queued_behind_its_handler() {
    for &way in WAYS {
        let world = start(way).await;
        let hold = NodeTarget::rpc(&world.node, &HOLD, ()).no_timeout();
        with_queued_writes(&world, MIB, timeout(5 * SECOND, hold)).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn call_dropped_after_mailbox_overrun_withdraws_its_unsent_requests() {
    let (cluster, nodes, blobs) = crate::world::cluster::<2>().await;
    cluster.faults(2).set_both(Traffic::Hold);
    let fill = |_| crate::world::get(&nodes, 0, 3 * MIB).send();
    let _window_is_full: Vec<_> = (0..3).map(fill).collect();

    let replies = crate::world::get(&nodes, 10, 1).mailbox(2, MailboxOverflow::Fail).send();
    sleep(SECOND).await;
    drop(replies);

    cluster.faults(2).set_both(Traffic::Forward);
    crate::world::ping(&nodes).await;
    assert_eq!(blobs.map(|blobs| blobs.sent()), [10, 0]);
}

#[tokio::test(start_paused = true)]
async fn credit_overtakes_requests_blocked_by_its_streaming_call() {
    for &way in WAYS {
        let world = start(way).await;
        let replies = QuorumTarget::streaming_call(&world.nodes, &DUMP, 10).no_timeout().send();
        let read_later = async {
            sleep(5 * SECOND).await;
            replies.successes().count().await
        };
        assert_eq!(with_queued_writes(&world, MIB, read_later).await, 10);
    }
}

#[tokio::test(start_paused = true)]
async fn callback_reply_overtakes_requests_queued_behind_its_handler() {
    for &way in REMOTE {
        let world = start(way).await;
        let ask = NodeTarget::rpc(&world.node, &ASK, ());
        with_queued_writes(&world, 3 * MIB, ask.into_future()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_at_handler_limit_names_the_limit() {
    for &way in WAYS {
        let world = start(way).await;
        let node = &world.node;
        let watch = |_| QuorumTarget::streaming_call(&world.nodes, &WATCH, ()).no_timeout().send();
        let watches: Vec<_> = (0..HANDLERS).map(watch).collect();

        let error = NodeTarget::rpc(node, &PING, ()).await.unwrap_err();
        assert!(format!("{error:#}").contains("`max_concurrent_requests` of 1024"), "{error:#}");

        drop(watches);
        let _holding = NodeTarget::rpc(node, &HOLD, ()).no_timeout().send();
        let error = NodeTarget::rpc(node, &PING, ()).await.unwrap_err();
        assert!(!format!("{error:#}").contains("max_concurrent_requests"), "{error:#}");
    }
}

fn is_late(error: &NodeError) -> bool {
    matches!(error.kind(), NodeErrorKind::DeadlineExceeded)
        || error.status().is_some_and(|status| status.code() == Code::DeadlineExceeded)
}

/// The caller polls only after the node has replied. A reply takes precedence over the deadline (I6), so the
/// node itself must report the expiry.
#[tokio::test(start_paused = true)]
async fn handler_returning_ok_after_deadline_is_reported_as_deadline_exceeded() {
    for &way in WAYS {
        let world = start(way).await;
        let mut watch = QuorumTarget::streaming_call(&world.nodes, &WATCH, ()).timeout(SECOND).send();
        let unfinished = parts(1, 10).chain(stream::once(pending()));
        let upload = NodeTarget::upload(&world.node, &RESTORE, unfinished).timeout(SECOND);
        let mut upload = Box::pin(upload.into_future());

        timeout(SECOND / 2, &mut upload).await.unwrap_err();
        sleep(2 * SECOND).await;

        let reply = watch.next().await.expect("the call should not end normally");
        assert!(is_late(&reply.result.unwrap_err()));
        assert!(is_late(&upload.await.unwrap_err()));
    }
}

/// The stream for a new order key carries requests before the node has announced that it supports
/// cancellation.
#[tokio::test(start_paused = true)]
async fn call_dropped_before_stream_headers_arrive_is_cancelled() {
    let mut cluster = cluster_of(&[store()]).await;
    let nodes = connect(&mut cluster).await;
    let node = nodes.nodes()[0].with_order_key(1);

    cluster.faults(1).set_both(Traffic::Hold);
    timeout(SECOND, NodeTarget::rpc(&node, &HOLD, ()).timeout(600 * SECOND)).await.unwrap_err();
    assert_eq!(node.stats().queue.sent, 1);

    cluster.faults(1).set_both(Traffic::Forward);
    NodeTarget::rpc(&node, &WRITE, part(0, 1)).await.unwrap();
}

/// All attempts of a call share one id, so a delayed cancellation could hit the wrong attempt.
#[tokio::test(start_paused = true)]
async fn cancellation_waiting_for_headers_does_not_cancel_next_attempt() {
    let mut cluster = cluster_of(&[store()]).await;
    let nodes = connect(&mut cluster).await;
    let node = nodes.nodes()[0].with_order_key(1);

    cluster.faults(1).set_both(Traffic::Hold);
    let retry = gorums_core::Retry::up_to(2).attempt_timeout(SECOND);
    let nap = tokio::spawn(NodeTarget::rpc(&node, &NAP, ()).retry(retry).send());
    sleep(3 * SECOND / 2).await;
    assert_eq!(node.stats().queue.sent, 2);

    cluster.faults(1).set_both(Traffic::Forward);
    nap.await.unwrap().unwrap();
}
