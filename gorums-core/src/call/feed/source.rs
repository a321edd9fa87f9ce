//! The user's stream of requests, encoded one step at a time.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures_util::stream::{Stream, StreamExt};
use sync_wrapper::SyncWrapper;

use crate::codec::Format;
use crate::codec::message::{AnyMessage, Typed};
use crate::error::Source;
use crate::id::MessageId;
use crate::link::uploads::Chunk;
use crate::wire::{self, signal};

/// The chunks for one item of an upload's source. This type is not exported.
pub enum Step<T> {
    /// The same chunk for all nodes.
    Shared(T),
    /// One chunk per node, in the order of the call's nodes.
    PerNode(Vec<T>),
}

#[derive(Debug, thiserror::Error)]
#[error(
    "a `scatter` item has {chunks} chunks for {nodes} nodes: provide one chunk per node in the \
     configuration, and choose each chunk by node id, because `Members::call` may pass only some of the \
     members"
)]
struct WrongChunkCount {
    chunks: usize,
    nodes: usize,
}

impl Step<Chunk> {
    /// Checks that the step can be sent to the given number of `nodes`. Returns the credit cost of its
    /// largest chunk.
    pub(super) fn check(&self, nodes: usize, max_message_size: usize) -> Result<usize, Source> {
        let chunks = match self {
            Self::Shared(chunk) => std::slice::from_ref(chunk),
            Self::PerNode(chunks) if chunks.len() == nodes => chunks,
            Self::PerNode(chunks) => return Err(Arc::new(WrongChunkCount { chunks: chunks.len(), nodes })),
        };

        let mut largest_cost = 0;
        for chunk in chunks {
            let len = chunk.message.len() - wire::PREFIX;
            if len > max_message_size {
                return Err(Arc::new(wire::FrameError::TooLong { len, limit: max_message_size }));
            }
            largest_cost = largest_cost.max(chunk.credit_cost);
        }
        Ok(largest_cost)
    }
}

/// The user's stream of requests.
pub(in crate::call) struct Chunks {
    pub(super) poll_next: SyncWrapper<Box<PollStep>>,
    /// The number of steps, if the stream knows it.
    pub(super) count: Option<usize>,
}

/// Polls the stream, and encodes its next step for the call with this id.
type PollStep = dyn FnMut(MessageId, &mut Context<'_>) -> Poll<Option<Result<Step<Chunk>, Source>>> + Send;

pub(in crate::call) fn encode_chunks<Req>(
    codec: &'static Format<Req>,
    steps: impl Stream<Item = Result<Step<Req>, Source>> + Send + 'static,
) -> Chunks {
    let mut steps = Box::pin(steps);
    let (lower, upper) = steps.size_hint();
    let poll_next: Box<PollStep> = Box::new(move |id, cx| {
        steps.poll_next_unpin(cx).map(|next| next.map(|step| encode_step(id, codec, step?)))
    });
    Chunks { poll_next: SyncWrapper::new(poll_next), count: upper.filter(|upper| *upper == lower) }
}

fn encode_step<Req>(
    id: MessageId,
    codec: &'static Format<Req>,
    step: Step<Req>,
) -> Result<Step<Chunk>, Source> {
    match step {
        Step::Shared(message) => Ok(Step::Shared(encode_chunk(id, &Typed { message, codec })?)),
        Step::PerNode(messages) => {
            let mut chunks = Vec::with_capacity(messages.len());
            for message in messages {
                chunks.push(encode_chunk(id, &Typed { message, codec })?);
            }
            Ok(Step::PerNode(chunks))
        }
    }
}

fn encode_chunk(id: MessageId, request: &dyn AnyMessage) -> Result<Chunk, Source> {
    let payload = request.writable().map_err(|error| Arc::new(error) as Source)?;
    let outline = wire::Outline::reply(id.to_wire(), signal::DATA);
    let len = payload.len();

    let mut message = BytesMut::with_capacity(len + wire::overhead(signal::DATA));
    wire::encode(&mut message, &outline, len, |buf| payload.write(buf));
    Ok(Chunk { message: message.freeze(), credit_cost: signal::cost(len) })
}
