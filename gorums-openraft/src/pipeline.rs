//! Keeps several appends in flight to one peer, and reports their results in order.

use std::mem;
use std::task::Poll;

use futures_util::stream::{self, FuturesOrdered};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::RaftTypeConfig;
use openraft::base::BoxStream;
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use openraft::type_config::alias::LogIdOf;

use crate::transport::{Call, Transport};
use crate::version::{self, AppendEntriesResponse, StreamResult};

const APPENDS_IN_FLIGHT: usize = 8;
/// The last append may exceed this. It bounds what one group queues ahead of others, and what is resent after an error.
const BYTES_IN_FLIGHT: usize = 2 << 20;
/// Well below the longest message of gorums, 4 MiB by default.
const BYTES_PER_APPEND: usize = 1 << 20;

/// Sends the appends of `input`. The results end with the first one that is not a full success.
pub(crate) fn pipeline<C: RaftTypeConfig, T: Transport<C>>(
    transport: &T,
    input: impl Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    call: Call,
) -> BoxStream<'_, Result<StreamResult<C>, RPCError<C>>> {
    let mut input = input.flat_map(|request| stream::iter(split(request, transport))).fuse();
    let mut in_flight = FuturesOrdered::new();
    let (mut bytes, mut has_ended) = (0, false);
    Box::pin(stream::poll_fn(move |cx| {
        if has_ended {
            return Poll::Ready(None);
        }
        while in_flight.len() < APPENDS_IN_FLIGHT
            && bytes < BYTES_IN_FLIGHT
            && let Poll::Ready(Some((request, size))) = input.poll_next_unpin(cx)
        {
            let sent = Sent::of(&request, size, !in_flight.is_empty());
            bytes += size;
            in_flight.push_back(transport.append(request, call).map(move |reply| (sent, reply)));
        }
        match in_flight.poll_next_unpin(cx) {
            Poll::Ready(Some((sent, reply))) => {
                let result =
                    reply.and_then(|reply| version::checked(reply, |response| sent.result(response)));
                bytes -= sent.size;
                has_ended = !matches!(&result, Ok(Ok(matching)) if *matching == sent.last);
                Poll::Ready(Some(result))
            }
            Poll::Ready(None) if input.is_done() => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }))
}

/// Splits an append into parts of limited size, or of one entry, each with its size.
fn split<C: RaftTypeConfig>(
    request: AppendEntriesRequest<C>,
    transport: &impl Transport<C>,
) -> Vec<(AppendEntriesRequest<C>, usize)> {
    let AppendEntriesRequest { vote, mut prev_log_id, entries: all, leader_commit } = request;
    let limit = BYTES_PER_APPEND.min(transport.max_append_size());
    let mut parts = Vec::with_capacity(1);
    let mut push = |entries: Vec<C::Entry>, size| {
        let prev_log_id = mem::replace(&mut prev_log_id, entries.last().map(RaftEntry::log_id));
        let (vote, leader_commit) = (vote.clone(), leader_commit.clone());
        parts.push((AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }, size));
    };
    let (mut entries, mut size) = (Vec::with_capacity(all.len()), 0);
    for entry in all {
        let more = transport.entry_size(&entry);
        if size + more > limit && !entries.is_empty() {
            push(mem::take(&mut entries), mem::take(&mut size));
        }
        entries.push(entry);
        size += more;
    }
    push(entries, size);
    parts
}

/// The id up to which the log of a peer matches once it has accepted an append.
pub(crate) fn last_log_id<C: RaftTypeConfig>(request: &AppendEntriesRequest<C>) -> Option<LogIdOf<C>> {
    request.entries.last().map(RaftEntry::log_id).or_else(|| request.prev_log_id.clone())
}

/// An append in flight.
pub(crate) struct Sent<C: RaftTypeConfig> {
    previous: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
    size: usize,
    /// It was sent before the append before it was acknowledged.
    is_pipelined: bool,
}

impl<C: RaftTypeConfig> Sent<C> {
    pub(crate) fn of(request: &AppendEntriesRequest<C>, size: usize, is_pipelined: bool) -> Self {
        Self { previous: request.prev_log_id.clone(), last: last_log_id(request), size, is_pipelined }
    }

    /// Checks that a response fits this append, and tells how far the log of the peer matches.
    pub(crate) fn result(
        &self,
        response: AppendEntriesResponse<C>,
    ) -> Result<StreamAppendResult<C>, RPCError<C>> {
        let error = |reason| Err(NetworkError::from_string(reason).into());
        match response {
            AppendEntriesResponse::Success => Ok(Ok(self.last.clone())),
            AppendEntriesResponse::PartialSuccess(last) if self.previous <= last && last <= self.last => {
                Ok(Ok(last))
            }
            AppendEntriesResponse::PartialSuccess(_) => {
                error("the peer acknowledged entries that were not sent")
            }
            // openraft would conclude that the peer has lost acknowledged entries, and panic. If it has, the retry shows it.
            AppendEntriesResponse::Conflict if self.is_pipelined => {
                error("an append may have overtaken the one before it")
            }
            AppendEntriesResponse::Conflict => match self.previous.clone() {
                Some(previous) => Ok(Err(StreamAppendError::Conflict(previous))),
                None => error("the peer reported a conflict before the first entry"),
            },
            AppendEntriesResponse::HigherVote(vote) => Ok(Err(StreamAppendError::HigherVote(vote))),
        }
    }
}
