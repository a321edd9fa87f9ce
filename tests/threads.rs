//! Calls, streams, uploads and reconnects over TCP, with separate threads for each node, each caller, and the
//! client connections.
//!
//! `.ci/shipped` also runs this test without the `testing` feature, so it must not use any gorums features,
//! or any Tokio features that gorums does not enable.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums::testing::sim;
use gorums::{CallOptions, Configuration, Requests, Server, ServerHandle, Status, Updates};

const NODES: usize = 3;
const CALLERS: u64 = 4;
/// The number of chunks. Together they exceed a stream's window, so senders have to wait for their readers.
const CHUNKS: u64 = 200;
const CHUNK_SIZE: usize = 64 << 10;
/// A generous timeout, whose only purpose is to turn a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(120);

#[gorums::service]
trait Log {
    #[quorumcall]
    async fn append(&self, number: u64) -> Result<u64, Status>;

    #[quorumcall(stream)]
    async fn download(&self, count: u64, updates: Updates<Vec<u8>>) -> Result<(), Status>;

    #[quorumcall(upload)]
    async fn upload(&self, chunks: Requests<Vec<u8>>) -> Result<u64, Status>;
}

#[derive(Clone, Default)]
struct Numbers(Arc<Mutex<Vec<u64>>>);

impl Log for Numbers {
    async fn append(&self, number: u64) -> Result<u64, Status> {
        self.0.lock().unwrap().push(number);
        Ok(number)
    }

    async fn download(&self, count: u64, mut updates: Updates<Vec<u8>>) -> Result<(), Status> {
        for number in 0..count {
            updates.send(chunk(number)).await?;
        }
        Ok(())
    }

    async fn upload(&self, mut chunks: Requests<Vec<u8>>) -> Result<u64, Status> {
        let mut count = 0;
        while let Some(received) = chunks.message().await? {
            assert!(received == chunk(count), "chunk {count} is wrong");
            count += 1;
        }
        Ok(count)
    }
}

fn chunk(number: u64) -> Vec<u8> {
    vec![number as u8; CHUNK_SIZE]
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await.expect("the test timed out") })
}

struct Node {
    address: SocketAddr,
    handle: ServerHandle,
    numbers: Numbers,
}

impl Node {
    fn start(address: SocketAddr, numbers: Numbers) -> Self {
        let (started, node) = mpsc::channel();
        let serve = async move {
            let server = Server::builder().add_service(LogServer::new(numbers.clone()));
            let server = server.bind(address).await.unwrap();
            started.send(Self { address: server.local_addr(), handle: server.handle(), numbers }).unwrap();
            server.serve().await.unwrap();
        };

        thread::spawn(|| block_on(serve));
        node.recv().unwrap()
    }

    /// Returns the numbers sent by `caller`, in the order in which they were handled.
    fn numbers_of(&self, caller: u64) -> Vec<u64> {
        self.numbers.0.lock().unwrap().iter().copied().filter(|number| number % CALLERS == caller).collect()
    }
}

/// Runs `test` against new nodes. The configuration's tasks run on the test thread.
fn with_cluster(test: impl AsyncFnOnce(&mut Vec<Node>, &Configuration)) {
    let start = |_| Node::start(([127, 0, 0, 1], 0).into(), Numbers::default());
    let mut nodes: Vec<_> = (0..NODES).map(start).collect();

    block_on(async {
        let builder = Configuration::builder().nodes(nodes.iter().map(|node| node.address));
        let configuration = builder.connect().await.unwrap();
        test(&mut nodes, &configuration.with_options(CallOptions::new().timeout(TIMEOUT))).await;

        for node in nodes {
            node.handle.shutdown().await;
        }
    });
}

/// Runs each caller on its own thread. All callers have been spawned by the time this function returns.
fn spawn_callers(
    configuration: &Configuration,
    caller: impl AsyncFnOnce(Configuration, u64) + Copy + Send + 'static,
) -> impl Future<Output = ()> {
    let spawn = |number| {
        let configuration = configuration.clone();
        tokio::task::spawn_blocking(move || block_on(caller(configuration, number)))
    };
    let callers: Vec<_> = (0..CALLERS).map(spawn).collect();
    async {
        for caller in callers {
            caller.await.unwrap();
        }
    }
}

#[test]
fn calls_get_their_own_replies_and_are_handled_in_order() {
    let numbers_of = |caller| (0..500).map(move |call| call * CALLERS + caller);
    with_cluster(async |nodes, configuration| {
        let caller = async move |configuration: Configuration, caller| {
            let calls: Vec<_> =
                numbers_of(caller).map(|number| configuration.append(number).send()).collect();
            for (replies, number) in calls.into_iter().zip(numbers_of(caller)) {
                let replies: Vec<_> = replies.map(|reply| reply.result.unwrap()).collect().await;
                assert_eq!(replies, [number; NODES]);
            }
        };
        spawn_callers(configuration, caller).await;

        for caller in 0..CALLERS {
            assert!(nodes.iter().all(|node| node.numbers_of(caller).into_iter().eq(numbers_of(caller))));
        }
        assert_eq!(configuration.pending(), 0);
    });
}

#[test]
fn streams_and_uploads_arrive_intact() {
    with_cluster(async |_, configuration| {
        let caller = async |configuration: Configuration, caller| {
            if caller % 2 == 0 {
                let chunks = stream::iter((0..CHUNKS).map(chunk));
                assert_eq!(configuration.upload(chunks).all().await.unwrap(), CHUNKS);
                return;
            }

            let mut replies = configuration.download(CHUNKS).send();
            let mut counts = [0; NODES];
            while let Some(reply) = replies.next().await {
                let index = configuration.node_ids().position(|id| id == reply.node).unwrap();
                assert!(reply.result.unwrap() == chunk(counts[index]), "{counts:?}");
                counts[index] += 1;
            }
            assert_eq!(counts, [CHUNKS; NODES]);
        };
        spawn_callers(configuration, caller).await;
    });
}

#[test]
fn majority_calls_succeed_during_rolling_restart() {
    with_cluster(async |nodes, configuration| {
        for (restarted, first) in (0..NODES).zip((0..).step_by(1_000)) {
            let caller = async move |configuration: Configuration, caller| {
                for number in (first..first + 100).map(|call| call * CALLERS + caller) {
                    assert_eq!(configuration.append(number).majority().await.unwrap(), number);
                }
            };
            let callers = spawn_callers(configuration, caller);

            // Restart the node once it has handled a call from this round.
            let node = &mut nodes[restarted];
            while !node.numbers.0.lock().unwrap().iter().any(|number| *number >= first * CALLERS) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            node.handle.abort().await;
            *node = Node::start(node.address, node.numbers.clone());
            callers.await;

            // Wait until every node replies again.
            while configuration.download(1).send().any(async |reply| reply.result.is_err()).await {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }

        assert!(configuration.iter().all(|node| node.stats().connections == 2));
        for caller in 0..CALLERS {
            assert!(nodes.iter().all(|node| node.numbers_of(caller).is_sorted_by(|a, b| a < b)));
        }
    });
}

#[test]
fn calls_to_the_simulator_work_outside_a_simulation() {
    sim::agree("key", 1);
    sim::agree("key", 2);
    sim::reached("a state");
    sim::count("a counter", 2);
    sim::note("a line");

    assert_ne!(sim::random(..), sim::random(..));
    assert_eq!(sim::random(7..8), 7);
    assert!(sim::chance(1.0));
    assert!(!sim::chance(0.0));
}
