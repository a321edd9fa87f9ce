//! Checks that a peer's log matches before many entries are sent to it.
//!
//! Stable openraft first assumes that a peer has all entries of earlier terms, and sends it a whole batch. A new member refuses
//! that batch, which then crosses the link a second time. An append without entries gets the same refusal for one round trip.

use futures_util::{Stream, StreamExt, stream};
use openraft::RaftTypeConfig;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::pipeline;
use crate::transport::{Call, Transport};

/// About TCP's initial window. To send fewer bytes in vain costs no more than the round trip of a probe.
const BYTES_WITHOUT_PROBE: usize = 16 << 10;

/// Sends the appends of `input`, after a probe if the first one is long. Only a probe that fails has a result.
pub(crate) fn pipeline<C: RaftTypeConfig, T: Transport<C>>(
    transport: &T,
    input: impl Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    call: Call,
) -> BoxStream<'_, Result<AppendResult<C>, RPCError<C>>> {
    // openraft's stream panics if it is polled after its end.
    let mut input = input.fuse();
    let start = async move {
        let first = input.next().await;
        if let Some(probe) = first.as_ref().and_then(|first| probe_for(first, transport)) {
            let result = pipeline::pipeline(transport, stream::iter([probe]), call).next().await;
            if !matches!(result, Some(Ok(Ok(_)))) {
                return stream::iter(result).boxed();
            }
        }
        pipeline::pipeline(transport, stream::iter(first).chain(input), call)
    };
    Box::pin(stream::once(start).flatten())
}

/// The same append without its entries, if it is long and can conflict.
fn probe_for<C: RaftTypeConfig>(
    append: &AppendEntriesRequest<C>,
    transport: &impl Transport<C>,
) -> Option<AppendEntriesRequest<C>> {
    let size: usize = append.entries.iter().map(|entry| transport.entry_size(entry)).sum();
    (append.prev_log_id.is_some() && size > BYTES_WITHOUT_PROBE).then(|| AppendEntriesRequest {
        vote: append.vote.clone(),
        prev_log_id: append.prev_log_id.clone(),
        entries: Vec::new(),
        leader_commit: append.leader_commit.clone(),
    })
}
