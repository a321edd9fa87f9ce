//! Rpcs that try the nodes of a configuration one after the other.

use crate::call::Rpc;
use crate::configuration::Configuration;
use crate::error::NodeError;
use crate::id::NodeId;

impl<Req, Resp> Rpc<Req, Resp> {
    /// If this node does not answer, tries those of `nodes`, one after the other, until one does.
    ///
    /// ```
    /// # trait Register { fn version(&self, _: ()) -> gorums::Rpc<(), u64>; }
    /// # async fn run(node: impl Register, nodes: gorums::Configuration) -> Result<(), gorums::NodeError> {
    /// let version = node.version(()).failover(&nodes).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The other nodes are tried in the order that a [`Stage`](crate::Stage) describes, the fastest first. The
    /// deadline is that of the whole call. A failover makes no [trials](crate::Stage#trials), so a node that was slow stays behind
    /// until other calls have measured it again. A node that has left a failover unanswered is asked after the others, the most
    /// recent one last. It gets its place back when it replies to a failover, or is connected anew. Its replies to other calls count
    /// too, unless a staged call has made a trial on these nodes.
    ///
    /// A reply counts as an answer. So does a status of the class [`Permanent`](crate::ErrorClass::Permanent), such as
    /// `NOT_FOUND`, because other nodes would return it, too. After every other failure, the call asks the next node at
    /// once. So if followers return `FAILED_PRECONDITION`, the call finds the leader. It also passes a node that lacks the
    /// method (`UNIMPLEMENTED`), as in a rolling upgrade. If followers name the leader, use [`failover_with`](Self::failover_with).
    ///
    /// **A request that may have taken effect** is only sent to another node if its method is declared
    /// idempotent:
    ///
    /// - Idempotent: the call also asks the next node if a node is silent. Each node gets an equal share of the
    ///   time that is left. So several nodes may handle the request. When one of them has answered, the call is
    ///   cancelled on the others.
    /// - Not idempotent: the call waits for a silent node until the deadline, and ends when the connection to it
    ///   breaks. The error is then [ambiguous](crate::NodeError::is_ambiguous), and no other node has got the
    ///   request.
    ///
    /// If no node answers, the error is that of the node that failed last, and [has the errors](NodeError::earlier_errors) of the
    /// others. It is ambiguous if the request may have taken effect on any node.
    ///
    /// The call asks each node once. To outlast an election or a restart, give it a `Retry` with [rounds](crate::Retry::rounds); it
    /// ignores any other.
    ///
    /// The call passes a node that is down, unless it has [`wait_for_ready`](Self::wait_for_ready) and no rounds. Its request then waits
    /// for such a node, which counts as silent. So a call that is not idempotent would stay at a dead node. If this node has been down for
    /// longer than the call's timeout, such a call first asks the nodes that are up, and waits only if none of them answers.
    ///
    /// The call has the options of an rpc, and not those that `nodes` has from [`with_options`](Configuration::with_options). To use
    /// these, too, pass them to [`options`](Self::options).
    ///
    /// `nodes` has to be the configuration that this node is from, or one that was derived from it. Otherwise,
    /// the call fails with the status `INVALID_ARGUMENT`, and nothing is sent.
    pub fn failover(self, nodes: &Configuration) -> Self {
        self.fail_over_to(nodes.members())
    }

    /// Like [`failover`](Self::failover), but `hint` can name the node to ask next, such as the leader that a follower has named in
    /// its error. Returns the node that has replied, and its reply.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use gorums::{Configuration, NodeError, NodeId, Retry};
    /// # trait Log { fn append(&self, _: u64) -> gorums::Rpc<u64, u64>; }
    /// # impl Log for gorums::Node { fn append(&self, _: u64) -> gorums::Rpc<u64, u64> { unreachable!() } }
    /// async fn append(nodes: &Configuration, first: &mut NodeId, entry: u64) -> Result<u64, NodeError> {
    ///     let hint = |error: &NodeError| error.status()?.metadata().get("leader")?.to_str().ok()?.parse().ok();
    ///     let retry = Retry::until_deadline().rounds().attempt_timeout(Duration::from_secs(1));
    ///     let result = nodes.node(*first).unwrap().append(entry).retry(retry).failover_with(nodes, hint).await;
    ///     *first = match &result {
    ///         Ok((leader, _)) => *leader,
    ///         // That node may stay silent, so the next call starts at the one after it.
    ///         Err(error) => {
    ///             let later = nodes.node_ids().skip_while(|id| *id != error.node()).nth(1);
    ///             later.unwrap_or(nodes.nodes()[0].id())
    ///         }
    ///     };
    ///     result.map(|(_, index)| index)
    /// }
    /// ```
    ///
    /// The [rounds](crate::Retry::rounds) let this call outlast an election. If the leader falls silent, the call fails after a second
    /// with an ambiguous error, because `append` is not idempotent and the leader may have handled it. The next call then learns
    /// the new leader from another node. A call of an idempotent method would go on to that node by itself.
    ///
    /// `hint` gets the error of each node that fails before the deadline:
    ///
    /// | it returns | the call |
    /// |---|---|
    /// | a node of `nodes` that was not asked yet in this round | asks that node next, whatever the class of the error is |
    /// | any other node | asks the next node in the usual order, whatever the class of the error is |
    /// | `None` | goes on as `failover` does |
    ///
    /// So a round asks each node at most once, even if the hints form a loop.
    ///
    /// A hint does not change the rules for **a request that may have taken effect**: it goes to no other node unless its method is
    /// idempotent, and the error of the call is [ambiguous](NodeError::is_ambiguous). A [`ServiceError`](crate::ServiceError) is
    /// ambiguous by default, so override [`is_ambiguous`](crate::ServiceError::is_ambiguous) for one that says "not the leader".
    ///
    /// Set options and interceptors before this method. The call is sent when the future is first polled.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call, as for an [`Rpc`].
    pub fn failover_with<F>(
        self,
        nodes: &Configuration,
        hint: F,
    ) -> impl Future<Output = Result<(NodeId, Resp), NodeError>> + use<Req, Resp, F>
    where
        F: FnMut(&NodeError) -> Option<NodeId>,
    {
        self.failover(nodes).follow_hints(hint)
    }
}
