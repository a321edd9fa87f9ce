//! The service that the soak tests share. It uses little memory, even in long runs.
#![allow(missing_docs, unreachable_pub)]

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use gorums_core::testing::Cluster;
use gorums_core::{
    CallType, Configuration, Method, Methods, Server, ServerBuilder, ServerContext, Service, Status,
};
use test_support::SECOND;

/// A test message, which encodes to 16 bytes when it has no padding.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Item {
    #[prost(fixed64, tag = "1")]
    pub number: u64,
    #[prost(fixed32, tag = "2")]
    pub sender: u32,
    /// What the handler should do, given as one of the constants below.
    #[prost(uint32, tag = "3")]
    pub what: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub padding: Bytes,
}

/// Reply immediately.
pub const REPLY: u32 = 1;
/// Hold the turn for [`Item::number`] milliseconds, then reply.
pub const BUSY: u32 = 2;
/// Hold the turn until the call is cancelled.
pub const HANG: u32 = 3;
/// Release the turn, then wait until the call is cancelled.
pub const RELEASE_AND_HANG: u32 = 4;

pub fn item(sender: u32, number: u64) -> Item {
    Item { number, sender, what: REPLY, padding: Bytes::new() }
}

pub const CALL: Method<Item, Item> = Method::prost("soak.Soak.Call", CallType::QuorumCall);
pub const SAFE: Method<Item, Item> = Method::prost("soak.Soak.Safe", CallType::QuorumCall).idempotent();
pub const NOTE: Method<Item, ()> = Method::prost("soak.Soak.Note", CallType::Multicast);

/// A record of the messages that a node has handled.
#[derive(Default)]
pub struct Handled {
    /// The total number of messages.
    pub count: u64,
    pub senders: HashMap<u32, SenderStats>,
    /// Messages that arrived out of order or twice, as `(sender, number, previous number)`.
    pub disorder: Vec<(u32, u64, u64)>,
    /// The number of messages from other senders that arrived after sender 0's first message.
    pub after_first_call: u64,
    /// The sender and number of every message, if full recording is enabled.
    pub all: Option<Vec<(u32, u64)>>,
}

impl Handled {
    fn record(&mut self, item: &Item) {
        self.count += 1;
        self.after_first_call += u64::from(item.sender != 0 && self.senders.contains_key(&0));

        let sender = self.senders.entry(item.sender).or_default();
        if item.number <= sender.last {
            self.disorder.push((item.sender, item.number, sender.last));
        }
        sender.last = item.number;
        sender.count += 1;

        if let Some(all) = &mut self.all {
            all.push((item.sender, item.number));
        }
    }
}

#[derive(Default)]
pub struct SenderStats {
    pub count: u64,
    pub last: u64,
}

/// A service that records the messages it handles. Each sender must number its messages from 1.
#[derive(Clone, Default)]
pub struct Soak {
    pub handled: Arc<Mutex<Handled>>,
}

impl Soak {
    /// Creates a service that records every message in [`Handled::all`].
    pub fn recording_all() -> Self {
        let handled = Handled { all: Some(Vec::new()), ..Handled::default() };
        Self { handled: Arc::new(Mutex::new(handled)) }
    }

    async fn handle(&self, ctx: ServerContext, item: Item) -> Result<Item, Status> {
        self.handled.lock().unwrap().record(&item);

        match item.what {
            BUSY => tokio::time::sleep(Duration::from_millis(item.number)).await,
            HANG => caller_gone(&ctx).await,
            RELEASE_AND_HANG => {
                ctx.release();
                caller_gone(&ctx).await;
            }
            _ => {}
        }

        Ok(Item { padding: Bytes::new(), ..item })
    }
}

impl Service for Soak {
    const NAME: &'static str = "soak.Soak";

    fn register(self, methods: &mut Methods) {
        let inner = Arc::new(self);
        let call = |inner: Arc<Self>, ctx, item| async move { inner.handle(ctx, item).await };
        methods.two_way(&CALL, &inner, call);
        methods.two_way(&SAFE, &inner, call);
        methods.one_way(&NOTE, &inner, |inner, ctx, item| async move {
            let _ = inner.handle(ctx, item).await;
        });
    }
}

/// Waits until the caller has definitely given up. The handler may notice the deadline before the caller
/// does.
async fn caller_gone(ctx: &ServerContext) {
    ctx.cancelled().await;
    tokio::time::sleep(SECOND).await;
}

/// Starts servers behind fault-injecting TCP proxies. Also returns their services, which survive restarts.
pub async fn over_tcp(size: u32) -> (Cluster, Vec<Soak>) {
    over_tcp_with(size, Server::builder).await
}

/// Like [`over_tcp`], but with custom server options.
pub async fn over_tcp_with(
    size: u32,
    options: impl Fn() -> ServerBuilder + Send + Sync + 'static,
) -> (Cluster, Vec<Soak>) {
    let nodes: Vec<_> = (0..size).map(|_| Soak::default()).collect();
    (Cluster::over_tcp(size, crate::common::servers(options, &nodes)).await, nodes)
}

/// G6: asserts that every node's queue counters account for all the messages that were offered to it.
pub fn assert_counters_add_up(configuration: &Configuration) {
    for node in configuration {
        let counts = node.stats().queue;
        let sum = counts.sent + counts.dropped + counts.failed + counts.queued;
        assert_eq!(counts.offered, sum, "{node}: {counts:?}");
    }
}
