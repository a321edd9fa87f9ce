//! A service with every call type, which records the requests that it handles.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream;
use gorums::{Configuration, NodeError, NodeId, QuorumError, Requests, ServerContext, Status, Updates};

use crate::{SECOND, assert_contains};

#[gorums_macros::service(package = "committee")]
pub trait Calls {
    /// Returns the caller's node id, or 0 if the caller is not a member.
    #[quorumcall]
    async fn who(&self, ctx: &ServerContext, number: u32) -> Result<u32, Status>;
    #[rpc(idempotent)]
    async fn download(&self, ctx: &ServerContext, len: u32) -> Result<Bytes, Status>;
    #[unicast]
    async fn tell(&self, ctx: &ServerContext, number: u32);
    #[multicast]
    async fn spread(&self, ctx: &ServerContext, number: u32);
    #[quorumcall(stream)]
    async fn follow(&self, ctx: &ServerContext, number: u32, out: Updates<u32>) -> Result<(), Status>;
    #[rpc(upload)]
    async fn put_one(&self, ctx: &ServerContext, chunks: Requests<Bytes>) -> Result<(), Status>;
    #[quorumcall(upload)]
    async fn put(&self, ctx: &ServerContext, chunks: Requests<Bytes>) -> Result<(), Status>;
    /// Holds the turn until the call is cancelled.
    async fn block(&self, ctx: &ServerContext, data: Bytes) -> Result<(), Status>;
    /// Holds the request in memory until the call is cancelled.
    #[rpc(concurrent)]
    async fn hoard(&self, ctx: &ServerContext, data: Bytes) -> Result<(), Status>;
    #[rpc(concurrent, codec = gorums::Zstd<gorums::Prost>)]
    async fn hoard_compressed(&self, ctx: &ServerContext, data: Bytes) -> Result<(), Status>;
    /// Runs for one second.
    #[unicast(concurrent)]
    async fn linger(&self, ctx: &ServerContext, number: u32);
    /// Reads only the first chunk, then waits until the call is cancelled.
    #[rpc(upload)]
    async fn ignore(&self, ctx: &ServerContext, chunks: Requests<Bytes>) -> Result<(), Status>;
}

#[derive(Clone, Default)]
pub struct Journal(Arc<Mutex<Vec<u32>>>);

impl Journal {
    /// Returns the numbers recorded since the last call to this method.
    pub fn take(&self) -> Vec<u32> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    fn record(&self, number: u32) {
        self.0.lock().unwrap().push(number);
    }
}

impl Calls for Journal {
    async fn who(&self, ctx: &ServerContext, number: u32) -> Result<u32, Status> {
        self.record(number);
        Ok(ctx.peer_id().map_or(0, NodeId::get))
    }

    async fn download(&self, _: &ServerContext, len: u32) -> Result<Bytes, Status> {
        self.record(len);
        Ok(vec![0; len as usize].into())
    }

    async fn tell(&self, _: &ServerContext, number: u32) {
        self.record(number);
    }

    async fn spread(&self, _: &ServerContext, number: u32) {
        self.record(number);
    }

    async fn follow(&self, _: &ServerContext, number: u32, mut out: Updates<u32>) -> Result<(), Status> {
        self.record(number);
        out.send(number).await?;
        Ok(())
    }

    async fn put_one(&self, _: &ServerContext, mut chunks: Requests<Bytes>) -> Result<(), Status> {
        self.record(0);
        while chunks.message().await?.is_some() {}
        Ok(())
    }

    async fn put(&self, ctx: &ServerContext, chunks: Requests<Bytes>) -> Result<(), Status> {
        self.put_one(ctx, chunks).await
    }

    async fn block(&self, ctx: &ServerContext, _data: Bytes) -> Result<(), Status> {
        ctx.cancelled().await;
        Ok(())
    }

    async fn hoard(&self, ctx: &ServerContext, data: Bytes) -> Result<(), Status> {
        self.block(ctx, data).await
    }

    async fn hoard_compressed(&self, ctx: &ServerContext, data: Bytes) -> Result<(), Status> {
        self.record(0);
        self.block(ctx, data).await
    }

    async fn linger(&self, _: &ServerContext, number: u32) {
        self.record(number);
        tokio::time::sleep(SECOND).await;
    }

    async fn ignore(&self, ctx: &ServerContext, mut chunks: Requests<Bytes>) -> Result<(), Status> {
        chunks.message().await?;
        self.block(ctx, Bytes::new()).await
    }
}

/// Makes every kind of call on a single-node configuration, once for each of two order keys.
async fn every_call(nodes: &Configuration) -> Vec<Option<NodeError>> {
    let node = &nodes.nodes()[0];
    let chunks = || stream::iter([Bytes::from_static(b"chunk")]);
    let first = |error: QuorumError| error.nodes()[0].clone();

    let mut errors = Vec::new();
    for key in [0, 1] {
        errors.push(node.tell(0).order_key(key).await.err());
        errors.push(nodes.spread(0).order_key(key).all().await.err().map(first));
        errors.push(node.who(0).order_key(key).await.err());
        errors.push(node.download(0).order_key(key).await.err());
        errors.push(nodes.who(0).order_key(key).all().await.err().map(first));
        errors.push(nodes.follow(0).order_key(key).send().all().await.err().map(first));
        errors.push(node.put_one(chunks()).order_key(key).await.err());
        errors.push(nodes.put(chunks()).order_key(key).all().await.err().map(first));

        let each = nodes.each(move |node| async move { node.who(0).order_key(key).await });
        // Extract the inner call's error, which is unambiguous. The outer error is ambiguous, because an
        // `each` function may have had side effects before failing.
        errors.push(each.all().await.err().map(|error| first(error).find_source().cloned().unwrap()));
    }
    errors
}

pub async fn assert_served(nodes: &Configuration, journal: &Journal) {
    journal.take();
    let errors = Box::pin(every_call(nodes)).await;
    assert!(errors.iter().all(Option::is_none), "{errors:#?}");
    assert_eq!(journal.take().len(), errors.len());
}

pub async fn assert_rejected(nodes: &Configuration, journal: &Journal, reason: &str) {
    journal.take();
    for error in Box::pin(every_call(nodes)).await {
        let error = error.expect("every call should fail");
        assert!(!error.is_ambiguous(), "{error:#}");
        assert_contains(error, reason);
    }
    assert_eq!(journal.take(), [0_u32; 0]);
}
