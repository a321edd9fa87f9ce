//! A handwritten test service, and clusters that run it.
#![allow(dead_code, missing_docs, unreachable_pub, clippy::unwrap_used)]

pub mod rng;
pub mod talk;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::{
    CallType, Configuration, Method, Methods, Multicast, NodeTarget, QuorumCall, QuorumTarget, Rpc, Server,
    ServerContext, ServerHandle, Service, Status, StreamingCall, Unicast, Updates, Versioned,
};
pub use test_support::*;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Text {
    #[prost(string, tag = "1")]
    pub text: String,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

impl Versioned for Text {
    type Version = u64;

    fn version(&self) -> u64 {
        self.number
    }
}

pub fn text(text: &str) -> Text {
    Text { text: text.into(), number: 0 }
}

pub fn number(number: u64) -> Text {
    Text { text: String::new(), number }
}

pub const ECHO: Method<Text, Text> = Method::prost("test.Test.Echo", CallType::QuorumCall);
pub const SAFE: Method<Text, Text> = Method::prost("test.Test.Safe", CallType::QuorumCall).idempotent();
pub const UNKNOWN: Method<Text, Text> = Method::prost("test.Test.Unknown", CallType::QuorumCall);
pub const NOTE: Method<Text, ()> = Method::prost("test.Test.Note", CallType::Multicast);
pub const COUNT: Method<Text, Text> = Method::prost("test.Test.Count", CallType::StreamingQuorumCall);

/// Makes calls on a configuration without generated code.
pub trait OnConfiguration: QuorumTarget {
    fn quorum_call<Req, Resp>(
        &self,
        method: &'static Method<Req, Resp>,
        request: Req,
    ) -> QuorumCall<Req, Resp> {
        QuorumTarget::quorum_call(self, method, request)
    }

    fn streaming_call<Req, Resp>(
        &self,
        method: &'static Method<Req, Resp>,
        request: Req,
    ) -> StreamingCall<Req, Resp> {
        QuorumTarget::streaming_call(self, method, request)
    }

    fn multicast<Req>(&self, method: &'static Method<Req, ()>, request: Req) -> Multicast<Req> {
        QuorumTarget::multicast(self, method, request)
    }
}

impl<T: QuorumTarget> OnConfiguration for T {}

/// Makes calls on a node without generated code.
pub trait OnNode: NodeTarget {
    fn rpc<Req, Resp>(&self, method: &'static Method<Req, Resp>, request: Req) -> Rpc<Req, Resp> {
        NodeTarget::rpc(self, method, request)
    }

    fn unicast<Req>(&self, method: &'static Method<Req, ()>, request: Req) -> Unicast<Req> {
        NodeTarget::unicast(self, method, request)
    }
}

impl<T: NodeTarget> OnNode for T {}

/// A record of the requests that the handlers received, in order, and of what the handlers did.
#[derive(Default)]
pub struct Seen {
    pub texts: Mutex<Vec<String>>,
    pub numbers: Mutex<Vec<u64>>,
    pub cancelled: AtomicU64,
    pub updates: AtomicU64,
    pub last_remaining: Mutex<Option<Duration>>,
    pub detached: AtomicBool,
    /// The number of handlers that have neither returned nor released their turn.
    holding: AtomicU64,
    /// How many times a handler started while another one still held its turn.
    pub overlaps: AtomicU64,
}

/// A guard that counts a handler until it returns or releases its turn.
struct Holding<'a> {
    seen: &'a Seen,
    released: bool,
}

impl<'a> Holding<'a> {
    fn enter(seen: &'a Seen) -> Self {
        if seen.holding.fetch_add(1, Ordering::SeqCst) > 0 {
            seen.overlaps.fetch_add(1, Ordering::SeqCst);
        }
        Self { seen, released: false }
    }

    fn release(&mut self, ctx: &ServerContext) {
        self.leave();
        ctx.release();
    }

    fn leave(&mut self) {
        if !std::mem::replace(&mut self.released, true) {
            self.seen.holding.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

#[derive(Clone)]
pub struct Test {
    pub id: u64,
    pub seen: Arc<Seen>,
}

impl Test {
    pub fn new(id: u64) -> Self {
        Self { id, seen: Arc::default() }
    }

    /// Runs the command in the request's text, such as `sleep:<ms>`, `release-sleep:<ms>`, `detach:<ms>`,
    /// `fail`, `panic` or `hang`. The commands `fail:<id>` and `hang:<id>` affect only the node with that id.
    async fn echo(&self, ctx: &ServerContext, request: Text) -> Result<Text, Status> {
        let mut holding = Holding::enter(&self.seen);
        self.seen.texts.lock().unwrap().push(request.text.clone());
        self.seen.numbers.lock().unwrap().push(request.number);
        *self.seen.last_remaining.lock().unwrap() = ctx.remaining();

        let (command, argument) = request.text.split_once(':').unwrap_or((&request.text, ""));
        let is_target = argument.is_empty() || argument == self.id.to_string();

        match command {
            "sleep" => tokio::time::sleep(Duration::from_millis(argument.parse().unwrap())).await,
            "release-sleep" => {
                holding.release(ctx);
                tokio::time::sleep(Duration::from_millis(argument.parse().unwrap())).await;
            }
            "detach" => {
                let seen = self.seen.clone();
                let time = Duration::from_millis(argument.parse().unwrap());
                drop(ctx.detach(Duration::from_secs(3), async move {
                    tokio::time::sleep(time).await;
                    seen.detached.store(true, Ordering::SeqCst);
                }));
            }
            "yield" => tokio::task::yield_now().await,
            "yield-release" => {
                holding.release(ctx);
                tokio::task::yield_now().await;
            }
            "fail" if is_target => return Err(Status::failed_precondition("told to fail")),
            "panic" => panic!("told to panic"),
            "long" => return Ok(Text { text: "x".repeat(argument.parse().unwrap()), number: self.id }),
            "hang" if is_target => {
                ctx.cancelled().await;
                self.seen.cancelled.fetch_add(1, Ordering::SeqCst);
                return Err(Status::cancelled("gone"));
            }
            "caller" => {
                let text = ctx.peer_id().map_or_else(String::new, |id| id.to_string());
                return Ok(Text { text, number: self.id });
            }
            "connection-meta" => {
                let value = ctx.connection_metadata().get("x-client").map(|v| v.to_str().unwrap().to_owned());
                return Ok(Text { text: value.unwrap_or_default(), number: self.id });
            }
            "meta" => {
                let value = ctx.metadata().get("x-trace").map(|v| v.to_str().unwrap().to_owned());
                return Ok(Text { text: value.unwrap_or_default(), number: self.id });
            }
            _ => {}
        }

        Ok(Text { text: request.text, number: self.id })
    }

    async fn count(
        &self,
        ctx: &ServerContext,
        request: Text,
        updates: &mut Updates<Text>,
    ) -> Result<(), Status> {
        let mut holding = Holding::enter(&self.seen);
        self.seen.numbers.lock().unwrap().push(request.number);

        match request.text.as_str() {
            "yield" => tokio::task::yield_now().await,
            "yield-release" => {
                holding.release(ctx);
                tokio::task::yield_now().await;
            }
            _ => {}
        }

        let limit = if request.number == 0 { u64::MAX } else { request.number };
        for number in 1..=limit {
            self.seen.updates.fetch_add(1, Ordering::SeqCst);
            updates.send(Text { text: self.id.to_string(), number }).await?;
            tokio::task::yield_now().await;
        }

        if request.text == "fail" { Err(Status::aborted("told to fail")) } else { Ok(()) }
    }
}

impl Service for Test {
    const NAME: &'static str = "test.Test";

    fn register(self, methods: &mut Methods) {
        let inner = Arc::new(self);
        methods.two_way(&ECHO, &inner, |inner, ctx, request| async move { inner.echo(&ctx, request).await });
        methods.two_way(&SAFE, &inner, |inner, ctx, request| async move { inner.echo(&ctx, request).await });
        methods.one_way(&NOTE, &inner, |inner, ctx, request| async move {
            let _ = inner.echo(&ctx, request).await;
        });
        methods.streaming(&COUNT, &inner, |inner, ctx, request, mut updates| async move {
            inner.count(&ctx, request, &mut updates).await
        });
    }
}

/// The transport that connects the nodes in a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Memory,
    Tcp,
}

impl Transport {
    async fn cluster(self, size: u32, server: Servers) -> gorums_core::testing::Cluster {
        match self {
            Self::Memory => gorums_core::testing::Cluster::in_memory(size, server).await,
            Self::Tcp => gorums_core::testing::Cluster::over_tcp(size, server).await,
        }
    }
}

/// Starts a cluster whose links support fault injection, and returns it with each node's service. A service
/// keeps its records when its server restarts.
pub async fn faulty(transport: Transport, size: u32) -> (gorums_core::testing::Cluster, Vec<Test>) {
    let nodes: Vec<_> = (1..=u64::from(size)).map(Test::new).collect();
    (transport.cluster(size, servers(Server::builder, &nodes)).await, nodes)
}

/// Returns how many times to run each test: `GORUMS_REPEAT` if it is set, and once otherwise.
pub fn repetitions() -> u32 {
    std::env::var("GORUMS_REPEAT").map_or(1, |times| times.parse().expect("GORUMS_REPEAT should be a number"))
}

/// Generates three tests for each async function that takes a [`Transport`]: in memory on two threads, over
/// TCP on two threads, and over TCP on one thread.
#[allow(unused_macros)]
macro_rules! on_each_transport {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            use crate::common::{Transport, repetitions};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn in_memory() {
                for _ in 0..repetitions() {
                    super::$name(Transport::Memory).await;
                }
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn over_tcp() {
                for _ in 0..repetitions() {
                    super::$name(Transport::Tcp).await;
                }
            }

            #[tokio::test]
            async fn over_tcp_on_one_thread() {
                for _ in 0..repetitions() {
                    super::$name(Transport::Tcp).await;
                }
            }
        }
    )+};
}
#[allow(unused_imports)]
pub(crate) use on_each_transport;

/// Generates a test for each async function that takes a [`Transport`], checking that the function finishes
/// within `$limit`. These tests run in memory with a paused clock, so the load on the machine does not affect
/// them.
#[allow(unused_macros)]
macro_rules! end_within {
    ($limit:ident: $($name:ident),+ $(,)?) => {
        mod ends_in_time {$(
            #[tokio::test(start_paused = true)]
            async fn $name() {
                let start = tokio::time::Instant::now();
                super::$name(crate::common::Transport::Memory).await;
                assert!(start.elapsed() < super::$limit, "the test took {:?}", start.elapsed());
            }
        )+}
    };
}
#[allow(unused_imports)]
pub(crate) use end_within;

pub struct Cluster {
    pub addresses: Vec<SocketAddr>,
    pub nodes: Vec<Test>,
    pub handles: Vec<ServerHandle>,
}

impl Cluster {
    pub async fn start(size: u64) -> Self {
        let mut cluster = Self { addresses: Vec::new(), nodes: Vec::new(), handles: Vec::new() };
        for id in 1..=size {
            let node = Test::new(id);
            let (address, handle) = spawn_tcp(Server::builder().add_service(node.clone())).await;
            cluster.addresses.push(address);
            cluster.nodes.push(node);
            cluster.handles.push(handle);
        }
        cluster
    }

    pub fn configuration(&self) -> Configuration {
        Configuration::builder().nodes(self.addresses.iter().map(ToString::to_string)).connect_lazy().unwrap()
    }

    pub fn seen(&self, index: usize) -> Vec<u64> {
        self.nodes[index].seen.numbers.lock().unwrap().clone()
    }
}
