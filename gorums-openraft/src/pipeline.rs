//! Keeps several appends in flight to one peer, and reports their results in order.

use std::mem;
use std::task::Poll;

use futures_util::stream::{self, FuturesOrdered};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::RaftTypeConfig;
use openraft::base::BoxStream;
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::type_config::alias::LogIdOf;

use crate::transport::{Call, Transport};

const APPENDS_IN_FLIGHT: usize = 8;
/// The maximum number of unacknowledged bytes. This bounds how much one group can queue ahead of other
/// groups, and how much is resent after an error. The last append may exceed the limit.
const BYTES_IN_FLIGHT: usize = 2 << 20;
/// The size at which appends are split. This is well below gorums' maximum message size, which is 4 MiB by
/// default.
const BYTES_PER_APPEND: usize = 1 << 20;

pub(crate) const CONFLICT_BEFORE_FIRST_ENTRY: &str = "the peer reported a conflict before the first entry";

/// Sends the appends from `input`. The returned stream ends after the first result that is not a full
/// success.
pub(crate) fn pipeline<C: RaftTypeConfig, T: Transport<C>>(
    transport: &T,
    input: impl Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    call: Call,
) -> BoxStream<'_, Result<AppendResult<C>, RPCError<C>>> {
    let mut input = input.flat_map(|request| stream::iter(split(request, transport))).fuse();
    let mut in_flight = FuturesOrdered::new();
    let mut bytes = 0;
    let mut has_ended = false;

    Box::pin(stream::poll_fn(move |cx| {
        if has_ended {
            return Poll::Ready(None);
        }

        while in_flight.len() < APPENDS_IN_FLIGHT
            && bytes < BYTES_IN_FLIGHT
            && let Poll::Ready(Some((request, size))) = input.poll_next_unpin(cx)
        {
            let is_pipelined = !in_flight.is_empty();
            let sent = Sent::of(&request, size, is_pipelined);
            bytes += size;
            in_flight.push_back(transport.append(request, call).map(move |reply| (sent, reply)));
        }

        match in_flight.poll_next_unpin(cx) {
            Poll::Ready(Some((sent, reply))) => {
                let result = reply.and_then(|reply| sent.check(reply));
                bytes -= sent.size;
                has_ended = !matches!(&result, Ok(Ok(matching)) if *matching == sent.last);
                Poll::Ready(Some(result))
            }
            Poll::Ready(None) if input.is_done() => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }))
}

/// Splits an append into parts that fit the size limit, and returns each part with its size. An oversized
/// entry gets its own part.
fn split<C: RaftTypeConfig>(
    request: AppendEntriesRequest<C>,
    transport: &impl Transport<C>,
) -> Vec<(AppendEntriesRequest<C>, usize)> {
    let AppendEntriesRequest { vote, mut prev_log_id, entries: all, leader_commit } = request;
    let limit = BYTES_PER_APPEND.min(transport.max_append_size());
    let mut parts = Vec::with_capacity(1);

    let mut push = |entries: Vec<C::Entry>, size| {
        let prev_log_id = mem::replace(&mut prev_log_id, entries.last().map(RaftEntry::log_id));
        let vote = vote.clone();
        let leader_commit = leader_commit.clone();
        parts.push((AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }, size));
    };

    let mut entries = Vec::with_capacity(all.len());
    let mut size = 0;
    for entry in all {
        let entry_size = transport.entry_size(&entry);
        if size + entry_size > limit && !entries.is_empty() {
            push(mem::take(&mut entries), mem::take(&mut size));
        }
        entries.push(entry);
        size += entry_size;
    }

    push(entries, size);
    parts
}

/// An append in flight.
struct Sent<C: RaftTypeConfig> {
    previous: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
    size: usize,
    /// Whether this append was sent before the previous one was acknowledged.
    is_pipelined: bool,
}

impl<C: RaftTypeConfig> Sent<C> {
    fn of(request: &AppendEntriesRequest<C>, size: usize, is_pipelined: bool) -> Self {
        Self { previous: request.prev_log_id.clone(), last: request.last_log_id(), size, is_pipelined }
    }

    /// Checks that a reply is consistent with this append, and returns it unchanged.
    fn check(&self, reply: AppendResult<C>) -> Result<AppendResult<C>, RPCError<C>> {
        let reason = match &reply {
            Ok(matching) if *matching < self.previous || *matching > self.last => {
                "the peer acknowledged entries that were not sent"
            }
            // Do not report the conflict: openraft would conclude that the peer lost acknowledged entries,
            // and panic. If it really did lose them, the retry will reveal that.
            Err(AppendError::Conflict { .. }) if self.is_pipelined => {
                "an append may have overtaken the previous one"
            }
            Err(AppendError::Conflict { .. }) if self.previous.is_none() => CONFLICT_BEFORE_FIRST_ENTRY,
            _ => return Ok(reply),
        };
        Err(NetworkError::from_string(reason).into())
    }
}
