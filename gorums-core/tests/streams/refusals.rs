//! G5: a request that is reported as not having run never runs, and a rejected one-way message is never lost
//! silently.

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
async fn refused_messages_are_missed_and_warned_of_at_a_limited_rate() {
    for &way in WAYS {
        let World { node, .. } = &World::with_service(way, Some(notes())).await;
        let (log, _guard) = Log::capture(Level::WARN);

        for (method, missed) in [(&UNDECODABLE, 200), (&UNKNOWN, 400)] {
            // The rejections queue up behind this call, whose own late error must not count as a miss.
            tokio::time::timeout(SECOND / 2, NodeTarget::rpc(node, &FAIL_LATE, ())).await.unwrap_err();
            for _ in 0..100 {
                NodeTarget::unicast(node, method, "text".to_owned()).await.unwrap();
                NodeTarget::unicast(node, method, "text".to_owned()).send().unwrap();
                NodeTarget::unicast(node, &NOTE, 1).await.unwrap();
            }
            sleep(60 * SECOND).await;

            assert_eq!(node.stats().missed, missed);
            let warnings = log.take_lines("refused a one-way message");
            assert!(matches!(&warnings[..], [one] if one.contains(method.name())), "{warnings:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_an_interceptor_or_a_limit_keeps_from_its_handler_is_missed() {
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
async fn a_request_to_the_own_node_that_is_reported_as_not_run_never_runs() {
    static OUTER: Method<(), bool> = Method::prost("test.Own.Outer", CallType::Rpc);
    static INNER: Method<(), ()> = Method::prost("test.Own.Inner", CallType::Rpc);

    struct Scene {
        own: OnceLock<Node>,
        inner_is_sent: Notify,
        step: Barrier,
        has_inner_run: AtomicBool,
    }

    /// The local node wakes a sender when it takes that sender's message. This waker blocks the node at that
    /// point until the handler is done.
    impl Wake for Scene {
        fn wake(self: Arc<Self>) {
            self.step.wait();
            self.step.wait();
        }
    }

    fn own_service(scene: Arc<Scene>) -> ServiceFn {
        service_fn(move |methods| {
            notes().register(methods);
            methods.two_way(&INNER, &scene, async |scene, _, ()| {
                scene.has_inner_run.store(true, SeqCst);
                Ok(())
            });
            methods.two_way(&OUTER, &scene, async |scene, context, ()| {
                let own = scene.own.get().unwrap();
                let inner = NodeTarget::rpc(own, &INNER, ()).no_timeout().send();
                NodeTarget::unicast(own, &NOTE, 0).no_timeout().await?;
                scene.inner_is_sent.notify_one();
                block_in_place(|| scene.step.wait());
                let error = inner.await.unwrap_err();
                context.release();
                block_in_place(|| scene.step.wait());
                Ok(error.is_ambiguous())
            });
        })
    }

    let (own, inner_is_sent, has_inner_run) = Default::default();
    let scene = Arc::new(Scene { own, inner_is_sent, step: Barrier::new(2), has_inner_run });
    let nodes = Configuration::builder().local_node(1, own_service(scene.clone())).connect().await.unwrap();
    let own = scene.own.get_or_init(|| nodes.nodes()[0].clone());
    let outer = NodeTarget::rpc(own, &OUTER, ()).no_timeout().send();
    scene.inner_is_sent.notified().await;
    let waker = Waker::from(scene.clone());
    let _waiting = std::iter::repeat_with(|| NodeTarget::unicast(own, &NOTE, 0).no_timeout().into_future())
        .find_map(|mut note| {
            note.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(note)
        });

    assert!(!outer.await.unwrap(), "the error is ambiguous");
    nodes.close().await;
    assert!(!scene.has_inner_run.load(SeqCst));
}
