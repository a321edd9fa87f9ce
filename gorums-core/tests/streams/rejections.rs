//! G5: a request never runs after the caller was told that it did not run, and a rejected one-way message is
//! never lost silently.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Barrier, OnceLock};
use std::task::{Context, Wake, Waker};

use gorums_core::testing::Cluster;
use gorums_core::{
    CallType, Configuration, Method, Next, Node, NodeTarget, Server, ServerCall, Service, Status,
};
use test_support::{Log, ServiceFn, service_fn};
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::sleep;
use tracing::Level;

use crate::world::{SECOND, WAYS, World};

static NOTE: Method<u64, ()> = Method::prost("test.Notes.Note", CallType::Unicast);
static UNDECODABLE: Method<String, ()> = Method::prost(NOTE.name(), CallType::Unicast);
static UNKNOWN: Method<String, ()> = Method::prost("test.Notes.Unknown", CallType::Unicast);
static FAIL_LATE: Method<(), ()> = Method::prost("test.Notes.FailLate", CallType::Rpc);

fn notes() -> ServiceFn {
    service_fn(|methods| {
        methods.one_way(&NOTE, &Arc::new(()), async |_, _, _| {});
        methods.two_way(&FAIL_LATE, &Arc::new(()), async |_, _context, ()| {
            sleep(SECOND).await;
            Err(Status::not_found("nothing"))
        });
    })
}

#[tokio::test(start_paused = true)]
async fn rejected_one_way_messages_count_as_missed_with_rate_limited_warning() {
    for &way in WAYS {
        let World { node, .. } = &World::with_service(way, Some(notes())).await;
        let (log, _guard) = Log::capture(Level::WARN);

        for (method, missed) in [(&UNDECODABLE, 200), (&UNKNOWN, 400)] {
            // The rejections queue up behind this call. The call itself fails after its caller has given up,
            // and that error must not count as a miss.
            tokio::time::timeout(SECOND / 2, NodeTarget::rpc(node, &FAIL_LATE, ())).await.unwrap_err();
            for _ in 0..100 {
                NodeTarget::unicast(node, method, "text".to_owned()).await.unwrap();
                NodeTarget::unicast(node, method, "text".to_owned()).send().unwrap();
                NodeTarget::unicast(node, &NOTE, 1).await.unwrap();
            }
            sleep(60 * SECOND).await;

            assert_eq!(node.stats().missed, missed);
            let warnings = log.take_lines("rejected a one-way message");
            assert!(matches!(&warnings[..], [one] if one.contains(method.name())), "{warnings:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn message_blocked_by_interceptor_or_size_limit_counts_as_missed() {
    let mut cluster = Cluster::in_memory(1, |_| {
        let interceptor = async |call: ServerCall, next: Next| {
            if call.message::<u64>()? > 0 {
                next.run(call).await?;
            }
            Err(Status::permission_denied("no token"))
        };
        Server::builder().max_message_size(1_000).interceptor(interceptor).add_service(notes())
    })
    .await;
    let node = cluster.configuration().node(1).unwrap().clone();

    for number in 0..5 {
        NodeTarget::unicast(&node, &NOTE, number).await.unwrap();
    }
    NodeTarget::unicast(&node, &UNDECODABLE, "x".repeat(2_000)).await.unwrap();
    sleep(SECOND).await;

    assert_eq!(node.stats().missed, 2);
}

/// The handler detects its deadlock and releases its turn while the local node is busy taking another message
/// from its queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_request_never_runs_after_failing_unambiguously() {
    static OUTER: Method<(), bool> = Method::prost("test.Own.Outer", CallType::Rpc);
    static INNER: Method<(), ()> = Method::prost("test.Own.Inner", CallType::Rpc);

    struct State {
        local: OnceLock<Node>,
        inner_is_sent: Notify,
        step: Barrier,
        has_inner_run: AtomicBool,
    }

    /// The local node wakes a sender when it takes that sender's message. This waker blocks the node at that
    /// point until the handler is done.
    impl Wake for State {
        fn wake(self: Arc<Self>) {
            self.step.wait();
            self.step.wait();
        }
    }

    fn local_service(state: Arc<State>) -> ServiceFn {
        service_fn(move |methods| {
            notes().register(methods);
            methods.two_way(&INNER, &state, async |state, _, ()| {
                state.has_inner_run.store(true, SeqCst);
                Ok(())
            });
            methods.two_way(&OUTER, &state, async |state, context, ()| {
                let local = state.local.get().unwrap();
                let inner = NodeTarget::rpc(local, &INNER, ()).no_timeout().send();
                NodeTarget::unicast(local, &NOTE, 0).no_timeout().await?;

                state.inner_is_sent.notify_one();
                block_in_place(|| state.step.wait());
                let error = inner.await.unwrap_err();
                context.release();
                block_in_place(|| state.step.wait());
                Ok(error.is_ambiguous())
            });
        })
    }

    let state = Arc::new(State {
        local: OnceLock::new(),
        inner_is_sent: Notify::new(),
        step: Barrier::new(2),
        has_inner_run: AtomicBool::new(false),
    });
    let nodes = Configuration::builder().local_node(1, local_service(state.clone())).connect().await.unwrap();
    let local = state.local.get_or_init(|| nodes.nodes()[0].clone());

    let outer = NodeTarget::rpc(local, &OUTER, ()).no_timeout().send();
    state.inner_is_sent.notified().await;

    // Send notes until one has to wait, which registers the blocking waker with the node.
    let waker = Waker::from(state.clone());
    let _waiting = std::iter::repeat_with(|| NodeTarget::unicast(local, &NOTE, 0).no_timeout().into_future())
        .find_map(|mut note| {
            note.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(note)
        });

    assert!(!outer.await.unwrap(), "the error should not be ambiguous");
    nodes.close().await;
    assert!(!state.has_inner_run.load(SeqCst));
}
