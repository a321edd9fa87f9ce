//! Failover: RPCs that try a configuration's nodes one at a time.

use crate::call::Rpc;
use crate::configuration::Configuration;
use crate::error::NodeError;
use crate::id::NodeId;

impl<Req, Resp> Rpc<Req, Resp> {
    /// If this node does not answer, tries each of `nodes` in turn until one does.
    ///
    /// ```
    /// # trait Register { fn version(&self, _: ()) -> gorums::Rpc<(), u64>; }
    /// # async fn run(node: impl Register, nodes: gorums::Configuration) -> Result<(), gorums::NodeError> {
    /// let version = node.version(()).failover(&nodes).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The deadline covers the whole call. The other nodes are tried in order of
    /// [latency](crate::Node::latency), to which the call adds the time that this method has lost to each node's
    /// errors. [Failing](crate::Stage) nodes follow, and nodes that left a request unanswered come last, oldest
    /// silence first. A node regains its place when
    /// it reconnects, or replies to a failover or a staged call of this method. A failover never asks a node just
    /// to measure it.
    ///
    /// A reply counts as an answer. So does a [`Permanent`](crate::ErrorClass::Permanent) status such as
    /// `NOT_FOUND`, because other nodes would return it too. After any other failure, the call immediately
    /// tries the next node, so it finds the leader if followers return `FAILED_PRECONDITION`. It also skips
    /// nodes that lack the method (`UNIMPLEMENTED`), for example during a rolling upgrade. If followers
    /// report who the leader is, use [`failover_with`](Self::failover_with).
    ///
    /// **A request that may have taken effect** is only sent to another node if its method is declared
    /// idempotent:
    ///
    /// - Idempotent: the call also moves on if a node is unresponsive, so several nodes may handle the
    ///   request. Each node gets an equal share of the remaining time. Once one answers, the call is
    ///   cancelled on the others.
    /// - Not idempotent: the call waits for an unresponsive node until the deadline passes or the connection
    ///   breaks. The error is then [ambiguous](crate::NodeError::is_ambiguous), and the call tries no further
    ///   nodes.
    ///
    /// If no node answers, the call returns the last error, which [includes the
    /// errors](NodeError::earlier_errors) from the other nodes. It is ambiguous if the request may have taken
    /// effect on any node.
    ///
    /// The call tries each node once. To survive an election or a restart, give it a
    /// [`retry`](Self::retry) policy, which it follows in [rounds](crate::Retry::rounds).
    ///
    /// The call skips nodes that are down, unless it uses [`wait_for_ready`](Self::wait_for_ready) and is in
    /// its last round. In that case, it waits for such a node and treats it as unresponsive, so a non-idempotent call
    /// could get stuck on a dead node. If the first node has been down for longer than the call's timeout,
    /// such a call tries the live nodes first, and waits only if none of them answers.
    ///
    /// The call uses the [options](Configuration::with_options) of both this node and `nodes`. If they conflict,
    /// this node's take precedence.
    ///
    /// `nodes` must be this node's configuration, or one derived from it. Otherwise, the call fails with an
    /// `INVALID_ARGUMENT` status, and nothing is sent.
    pub fn failover(self, nodes: &Configuration) -> Self {
        self.fail_over_to(nodes.members())
    }

    /// Like [`failover`](Self::failover), but `hint` can choose the next node to try, such as the leader
    /// named in a follower's error. Returns the node that replied, along with its reply.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use gorums::{Configuration, NodeError, NodeId, Retry};
    /// # trait Log { fn append(&self, _: u64) -> gorums::Rpc<u64, u64>; }
    /// # impl Log for gorums::Node { fn append(&self, _: u64) -> gorums::Rpc<u64, u64> { unreachable!() } }
    /// async fn append(nodes: &Configuration, first: &mut NodeId, entry: u64) -> Result<u64, NodeError> {
    ///     let hint = |error: &NodeError| error.status()?.metadata().get("leader")?.to_str().ok()?.parse().ok();
    ///     let retry = Retry::until_deadline().attempt_timeout(Duration::from_secs(1));
    ///     let result = nodes.node(*first).unwrap().append(entry).retry(retry).failover_with(nodes, hint).await;
    ///     *first = match &result {
    ///         Ok((leader, _)) => *leader,
    ///         // That node may never respond, so the next call starts at the one after it.
    ///         Err(error) => {
    ///             let later = nodes.node_ids().skip_while(|id| *id != error.node()).nth(1);
    ///             later.unwrap_or(nodes.nodes()[0].id())
    ///         }
    ///     };
    ///     result.map(|(_, index)| index)
    /// }
    /// ```
    ///
    /// The [rounds](crate::Retry::rounds) let this call survive an election. If the leader stops responding,
    /// the call fails after one second with an ambiguous error, because `append` is not idempotent and the
    /// leader may have handled it. The next call then discovers the new leader through another node. An
    /// idempotent call would move on to that node automatically.
    ///
    /// `hint` receives the error from each node that fails before the deadline:
    ///
    /// | return value | effect on the call |
    /// |---|---|
    /// | a node in `nodes` not yet tried in this round | tries that node next, regardless of the error class |
    /// | any other node | tries the next node in the usual order, regardless of the error class |
    /// | `None` | continues as in `failover` |
    ///
    /// Each node is therefore tried at most once per round, even if the hints form a loop.
    ///
    /// A hint does not change the rules for **a request that may have taken effect**: it is sent to another
    /// node only if its method is idempotent, and the call's error is [ambiguous](NodeError::is_ambiguous). A
    /// [`ServiceError`](crate::ServiceError) is ambiguous by default, so override
    /// [`is_ambiguous`](crate::ServiceError::is_ambiguous) for a "not the leader" error.
    ///
    /// Set options and interceptors before calling this method. The call is sent when the future is first
    /// polled.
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
