//! Feeds the requests of an upload to its nodes, as fast as they take them. It runs while the call is polled.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream::{Stream, StreamExt};
use smallvec::SmallVec;
use sync_wrapper::SyncWrapper;
use tokio::time::{Sleep, sleep};
use tonic::Status;

use crate::call::request::fail;
use crate::codec::Codec;
use crate::error::{Fault, NodeErrorKind, Source};
use crate::id::MessageId;
use crate::link::flow::uploads::Chunk;
use crate::link::node::Node;
use crate::wire::{self, signal};

/// How many bytes are read ahead of the fastest node.
const READ_AHEAD: usize = 512 << 10;
/// How many bytes are kept for the slowest node.
const MAX_BACKLOG: usize = 8 << 20;

/// Polls the user's stream, and encodes its next request for the call with this id.
pub(super) type Chunks = SyncWrapper<Box<PollChunk>>;
type PollChunk = dyn FnMut(MessageId, &mut Context<'_>) -> Poll<Option<Result<Chunk, Source>>> + Send;

pub(super) fn chunks<Req>(
    codec: &'static Codec<Req>,
    requests: impl Stream<Item = Result<Req, Source>> + Send + 'static,
) -> Chunks {
    let mut requests = Box::pin(requests);
    SyncWrapper::new(Box::new(move |id, cx| {
        let encode = |request: Req| {
            let payload = codec.prepare(&request).map_err(|error| Arc::new(error) as Source)?;
            let (outline, len) = (wire::Outline::reply(id.to_wire(), signal::DATA), payload.len());
            let mut message = BytesMut::with_capacity(len + wire::overhead(signal::DATA));
            wire::encode(&mut message, &outline, len, |buf| payload.write(buf));
            Ok(Chunk { message: message.freeze(), cost: signal::cost(len) })
        };
        requests.poll_next_unpin(cx).map(|next| next.map(|request| request.and_then(encode)))
    }))
}

#[derive(Debug, thiserror::Error)]
#[error("the node held up the upload for {0:?}, so it went on without the node: see `patience`")]
struct Stalled(Duration);

pub(super) struct Feed {
    id: MessageId,
    nodes: Vec<Node>,
    /// Absent after the last request.
    chunks: Option<Chunks>,
    /// A node that stalls is dropped after `patience`, if this many others wait for it.
    needed: usize,
    patience: Duration,
    stall: Option<Pin<Box<Sleep>>>,
}

impl Feed {
    pub(super) fn new(
        id: MessageId,
        nodes: Vec<Node>,
        chunks: Chunks,
        needed: usize,
        patience: Duration,
    ) -> Self {
        Self { id, nodes, chunks: Some(chunks), needed, patience, stall: None }
    }

    /// A node has replied or failed.
    pub(super) fn settled(&self, target: usize) {
        self.nodes[target].channel().uploads().remove(self.id);
    }

    /// `successes` is how many nodes have replied already.
    pub(super) fn poll(&mut self, successes: usize, cx: &mut Context<'_>) {
        if self.chunks.is_none() {
            return;
        }
        let backlogs: SmallVec<[_; 8]> =
            self.nodes.iter().map(|node| node.channel().uploads().backlog(self.id, cx.waker())).collect();
        let open = || backlogs.iter().flatten().copied();
        let Some((least, most)) = open().min().zip(open().max()) else { return };
        if most < MAX_BACKLOG || successes + open().filter(|backlog| *backlog == 0).count() < self.needed {
            self.stall = None;
            return self.read(READ_AHEAD.saturating_sub(least).min(MAX_BACKLOG.saturating_sub(most)), cx);
        }
        if self.stall.get_or_insert_with(|| Box::pin(sleep(self.patience))).as_mut().poll(cx).is_ready() {
            self.stall = None;
            let fault = Fault::sent(NodeErrorKind::DeadlineExceeded, Some(Arc::new(Stalled(self.patience))));
            for (node, _) in
                self.nodes.iter().zip(backlogs).filter(|(_, backlog)| *backlog >= Some(MAX_BACKLOG))
            {
                node.counters().missed();
                self.give_up(node, &fault);
            }
        }
    }

    /// Reads up to `room` bytes of requests, and passes them to every node.
    fn read(&mut self, mut room: usize, cx: &mut Context<'_>) {
        let limit = self.nodes[0].channel().pool().options().transport.max_message_size;
        let mut read = Vec::new();
        while room > 0
            && let Some(chunks) = &mut self.chunks
            && let Poll::Ready(next) = chunks.get_mut()(self.id, cx)
        {
            match next {
                None => self.chunks = None,
                Some(Err(error)) => return self.abort(error),
                Some(Ok(chunk)) => {
                    let len = chunk.message.len() - wire::PREFIX;
                    if len > limit {
                        return self.abort(Arc::new(wire::FrameError::TooLong { len, limit }));
                    }
                    room = room.saturating_sub(chunk.cost);
                    read.push(chunk);
                }
            }
        }
        if !read.is_empty() || self.chunks.is_none() {
            for node in &self.nodes {
                node.channel().uploads().push(self.id, &read, self.chunks.is_none());
            }
        }
    }

    fn abort(&mut self, error: Source) {
        self.chunks = None;
        let status = Status::cancelled(format!("the stream of requests failed at the caller: {error}"));
        let fault = Fault::sent(NodeErrorKind::Status(status), Some(error));
        self.nodes.iter().for_each(|node| self.give_up(node, &fault));
    }

    /// Fails the call at a node, which wakes it.
    fn give_up(&self, node: &Node, fault: &Fault) {
        fail(node, self.id, fault.clone());
        node.channel().give_up(self.id, 0);
    }
}

impl Drop for Feed {
    /// A call that failed has cancelled its uploads before. These are left of one that succeeded.
    fn drop(&mut self) {
        for channel in self.nodes.iter().map(Node::channel) {
            for id in channel.uploads().leave(self.id, channel.pool().options().queue_limit) {
                channel.counters().missed();
                channel.cancel(id);
            }
        }
    }
}
