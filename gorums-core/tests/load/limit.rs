//! `max_concurrent_handlers` limits one method across all clients.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use gorums_core::testing::Cluster;
use gorums_core::{CallType, Method, Next, NodeTarget, Server, ServerCall};
use test_support::{ServiceFn, service_fn};
use tokio::time::{Instant, sleep, timeout};

use crate::world::{MS, SECOND};

/// The handlers of all three methods take one second.
static LIMITED: Method<u64, ()> = Method::prost("limit.Node.Limited", CallType::Rpc).concurrent();
static FREE: Method<u64, ()> = Method::prost("limit.Node.Free", CallType::Rpc).concurrent();
static NOTE: Method<u64, ()> = Method::prost("limit.Node.Note", CallType::Unicast).concurrent();

/// The requests whose handlers have started.
type Started = Arc<Mutex<Vec<u64>>>;

fn service(started: Started) -> ServiceFn {
    service_fn(move |methods| {
        for method in [&LIMITED, &FREE] {
            methods.two_way(method, &started, async |started, _context, number| {
                started.lock().unwrap().push(number);
                sleep(SECOND).await;
                Ok(())
            });
        }
        methods.one_way(&NOTE, &started, async |started, _context, number| {
            started.lock().unwrap().push(number);
            sleep(SECOND).await;
        });
    })
}

async fn start(is_intercepted: bool) -> (Cluster, Started) {
    let started = Started::default();
    let service = service(started.clone());
    let cluster = Cluster::in_memory(1, move |_| {
        let server =
            Server::builder().max_concurrent_handlers(LIMITED.name(), 2).add_service(service.clone());
        let server = server.max_concurrent_handlers(NOTE.name(), 1);
        if is_intercepted {
            server.interceptor(async |call: ServerCall, next: Next| next.run(call).await)
        } else {
            server
        }
    });
    (cluster.await, started)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn requests_from_all_clients_share_one_queue() {
    for is_intercepted in [false, true] {
        let (mut cluster, started) = start(is_intercepted).await;
        let clients = [(); 3].map(|()| cluster.configuration());
        let begin = Instant::now();
        let call = async |number: u32| {
            sleep(number * 10 * MS).await;
            let method = if number == 6 { &FREE } else { &LIMITED };
            NodeTarget::rpc(&clients[number as usize % 3].nodes()[0], method, number.into()).await.unwrap();
            begin.elapsed().as_secs()
        };

        assert_eq!(join_all((0..7).map(call)).await, [1, 1, 2, 2, 3, 3, 1]);
        assert_eq!(*started.lock().unwrap(), [0, 1, 6, 2, 3, 4, 5]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn expired_and_cancelled_requests_are_dropped() {
    for is_intercepted in [false, true] {
        let (mut cluster, started) = start(is_intercepted).await;
        let nodes = cluster.configuration();
        let call = |number| NodeTarget::rpc(&nodes.nodes()[0], &LIMITED, number);

        let first = call(0).send();
        let second = call(1).send();
        let expired = call(2).timeout(SECOND / 2).send();
        let cancelled = timeout(SECOND / 2, call(3).send());
        let last = call(4).send();

        let ends = tokio::join!(first, second, expired, cancelled, last);
        assert!(matches!(ends, (Ok(()), Ok(()), Err(_), Err(_), Ok(()))), "{ends:?}");
        assert_eq!(*started.lock().unwrap(), [0, 1, 4]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn one_way_messages_still_run_after_sender_disconnects() {
    let (mut cluster, started) = start(false).await;
    let nodes = cluster.configuration();

    for number in 0..3 {
        NodeTarget::unicast(&nodes.nodes()[0], &NOTE, number).await.unwrap();
    }
    sleep(10 * MS).await;
    cluster.faults(1).reset();
    sleep(3 * SECOND).await;

    assert_eq!(*started.lock().unwrap(), [0, 1, 2]);
}
