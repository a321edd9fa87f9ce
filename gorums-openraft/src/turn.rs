//! Preserves the order of pipelined requests on the server.

use std::future::poll_fn;
use std::pin::pin;

use gorums::ServerContext;
use tokio::task::coop::unconstrained;

/// Starts `work` during a request's turn, and [releases](ServerContext::release) the turn as soon as `work`
/// yields.
///
/// For example, `in_turn(ctx, raft.append_entries(request))` passes appends to openraft in order, without
/// waiting for each one to reach disk.
///
/// # Cancel safety
///
/// This is cancel safe if `work` is.
pub async fn in_turn<F: Future>(ctx: &ServerContext, work: F) -> F::Output {
    let mut work = pin!(work);
    let mut has_started = false;

    poll_fn(|cx| {
        if has_started {
            return work.as_mut().poll(cx);
        }

        has_started = true;
        // Poll without a budget. During a burst, Tokio's cooperative budget can run out, and `work` would
        // yield before doing anything.
        let polled = pin!(unconstrained(work.as_mut())).poll(cx);
        ctx.release();
        polled
    })
    .await
}
