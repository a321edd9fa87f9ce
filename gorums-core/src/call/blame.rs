//! Tells the [`PanicLog`] of a test cluster which calls have failed because of a panic. Only the feature `testing` has this.
//!
//! Each error knows the requests that it stands for. A call reports an error here when it returns it to its caller.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::call::flight::Flight;
use crate::error::{NodeError, NodeErrorKind, QuorumError};
use crate::id::MessageId;
use crate::link::channel::Channel;
use crate::link::handling;
use crate::link::ids::Target;
use crate::probe::{Caller, PanicLog, RequestId};
use crate::quorum::function::NodeReply;

tokio::task_local! {
    /// The requests of the function of `each` that is being polled.
    static FUNCTION: FunctionRequests;
}

/// Reports an item of a stream of replies, if it is an error.
pub(crate) fn report_reply<T>(reply: &NodeReply<T>) {
    if let Err(error) = &reply.result {
        report_node_error(error);
    }
}

/// Reports the error of an rpc.
#[cold]
pub(crate) fn report_node_error(error: &NodeError) {
    report(std::slice::from_ref(error), 0);
}

/// Reports the error of a quorum call.
#[cold]
pub(crate) fn report_quorum_error(error: &QuorumError) {
    // For a rule that does not count, `needed` is 0. Any panic may then be the cause.
    report(error.nodes(), error.size().saturating_sub(error.needed()));
}

/// Reports the errors of a call that could have done without `spare_nodes` of its nodes.
fn report(errors: &[NodeError], spare_nodes: usize) {
    let is_answer =
        |error: &NodeError| matches!(error.kind(), NodeErrorKind::Status(_) | NodeErrorKind::Function(_));
    let caller = handling::current_request_id().map_or(Caller::Test, Caller::Handler);
    for log in PanicLog::current() {
        let is_panic = |error: &NodeError| is_answer(error) && log.affects_any(error.requests());
        let panics = errors.iter().filter(|error| is_panic(error)).count();
        let others = errors.iter().filter(|error| !is_abandoned(error)).count() - panics;
        // Either the panics alone would have failed the call, or the other errors alone would not.
        let is_cause = panics > spare_nodes || panics > 0 && others <= spare_nodes;
        // A call ends as soon as it must fail. The nodes that it has abandoned may panic at the same request.
        let blamed = errors.iter().filter(|error| is_cause && is_panic(error) || is_abandoned(error));
        let requests: Vec<_> = blamed.flat_map(|error| error.requests().iter().copied()).collect();
        match FUNCTION.try_with(Clone::clone) {
            Ok(function) if is_cause => function.0.lock().failed.extend(requests),
            Err(_) if is_cause => log.record_failed_call(&requests, caller),
            // The handler's own request may be one of those that a failed call has abandoned.
            Err(_) if caller != Caller::Test => log.record_caller(&requests, caller),
            _ => {}
        }
    }
}

/// Whether the call has ended without waiting for this node.
fn is_abandoned(error: &NodeError) -> bool {
    matches!(error.kind(), NodeErrorKind::Cancelled)
}

/// The requests that the error of a function of `each` stands for. A quorum may hide that error, so the errors that the
/// function receives have not reached the test yet.
#[derive(Clone, Default)]
pub(super) struct FunctionRequests(Arc<Mutex<CollectedRequests>>);

#[derive(Default)]
struct CollectedRequests {
    /// Those of the calls that a panic has failed.
    failed: Vec<RequestId>,
    /// Those of all rpcs. Their ids are computed later, because a channel gets its tag when it connects.
    started: Vec<(Arc<Channel>, MessageId)>,
}

impl FunctionRequests {
    /// Collects the requests of `function` while it runs.
    pub(super) fn collect<F: Future>(&self, function: F) -> impl Future<Output = F::Output> + use<F> {
        FUNCTION.scope(self.clone(), function)
    }

    /// Adds an rpc to the current function, if there is one. `each` may drop the function before the rpc returns.
    #[inline]
    pub(super) fn record_rpc(rpc: &Flight) {
        let _ = FUNCTION.try_with(|function| {
            if let Some(id) = rpc.registered_id
                && !PanicLog::current().is_empty()
            {
                function.0.lock().started.extend(rpc.targets.iter().map(|node| (node.channel().clone(), id)));
            }
        });
    }

    pub(super) fn attach_to(&self, mut error: NodeError) -> NodeError {
        let CollectedRequests { failed, started } = &*self.0.lock();
        let abandoned = started.iter().filter(|_| is_abandoned(&error));
        error.set_requests(
            abandoned.map(|(channel, id)| channel.tag.request(*id)).chain(failed.iter().copied()).collect(),
        );
        error
    }
}

impl Flight {
    /// Notes that `error` stands for the request to `target`.
    #[cold]
    pub(super) fn attach_request(&self, target: Target, error: &mut NodeError) {
        let tag = &self.node(target).channel().tag;
        error.set_requests(self.registered_id.iter().map(|id| tag.request(*id)).collect());
    }
}
