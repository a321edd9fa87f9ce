//! Checks that a peer's log matches before sending it a large batch of entries.
//!
//! openraft initially assumes that a peer has all entries from earlier terms, and sends it a full
//! batch. A new member rejects that batch, which must then be sent again. An empty append gets the same
//! rejection, and costs only one round trip.

use futures_util::{Stream, StreamExt, stream};
use openraft::RaftTypeConfig;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::pipeline;
use crate::transport::{Call, Transport};

/// The size of the largest append that is sent without a probe, roughly TCP's initial window. If an append
/// this small is rejected, sending it has cost no more than a probe's round trip.
const BYTES_WITHOUT_PROBE: usize = 16 << 10;

/// Sends the appends from `input`, preceded by a probe if the first one is large. The probe's result is
/// reported only if it fails.
pub(crate) fn pipeline<C: RaftTypeConfig, T: Transport<C>>(
    transport: &T,
    input: impl Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    call: Call,
) -> BoxStream<'_, Result<AppendResult<C>, RPCError<C>>> {
    // openraft's stream panics if it is polled after it has ended.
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

/// Returns a copy of `append` without its entries, if the append is large and could conflict.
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
