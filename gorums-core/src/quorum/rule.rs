//! The trait of quorum rules, and their verdicts.

use crate::error::NodeError;
pub use crate::error::Reason;
use crate::id::NodeId;
use crate::quorum::combine::{And, Map, Or};
use crate::quorum::system::QuorumSystem;
use crate::quorum::tally::Quorum;

/// What a rule says about the replies so far. Every verdict except `Undecided` is final.
///
/// ```
/// use gorums::quorum::{Reason, Verdict};
///
/// fn vote(yes: usize, no: usize, nodes: usize) -> Verdict {
///     if yes * 2 > nodes {
///         Verdict::Decided
///     } else if no * 2 >= nodes {
///         Verdict::Impossible(Reason::Other("voted down".into()))
///     } else {
///         Verdict::Undecided
///     }
/// }
/// assert_eq!(vote(2, 0, 3), Verdict::Decided);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It depends on replies that are still to come.
    Undecided,
    /// The replies are enough: there is an output.
    Decided,
    /// There will be no output, whatever the outstanding nodes reply.
    Impossible(Reason),
}

/// Decides a call, one reply at a time.
///
/// Each call needs a rule of its own. `call.decide(rule)` first passes the nodes to the rule, and then each reply in
/// order of arrival. When the rule has decided, the call returns its output. You can do the same in a test:
///
/// ```
/// use gorums::NodeId;
/// use gorums::quorum::{QuorumRule, Verdict, matching};
///
/// let [a, b, c] = [1, 2, 3].map(|id| NodeId::new(id).unwrap());
/// let mut rule = matching::<&str>(2);
/// assert_eq!(rule.begin(&[a, b, c]), Verdict::Undecided);
/// assert_eq!(rule.reply(a, Ok("blue")), Verdict::Undecided);
/// assert_eq!(rule.reply(b, Ok("red")), Verdict::Undecided);
/// assert_eq!(rule.reply(c, Ok("blue")), Verdict::Decided);
/// assert_eq!(rule.output(), Some(vec![(a, "blue"), (c, "blue")]));
/// ```
///
/// An implementation must keep these laws, because calls and combined rules rely on them:
///
/// - It counts the first reply of each node that `begin` has named, and ignores all others.
/// - It repeats every verdict except [`Undecided`](Verdict::Undecided) for ever. Replies that arrive later,
///   in a [grace period](crate::QuorumFuture::grace), may improve the output, but never take it away.
/// - It has an output exactly if the verdict is [`Decided`](Verdict::Decided).
///
/// This rule needs a success of the leader. Use it as `Leader(id, Verdict::Undecided).and(majority())`:
///
/// ```
/// use gorums::quorum::{QuorumRule, Reason, Verdict};
/// use gorums::{NodeError, NodeId};
///
/// struct Leader(NodeId, Verdict);
///
/// impl QuorumRule<()> for Leader {
///     type Output = ();
///
///     fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
///         if !nodes.contains(&self.0) {
///             self.1 = Verdict::Impossible(Reason::Other("the leader is not called".into()));
///         }
///         self.1.clone()
///     }
///
///     fn reply(&mut self, node: NodeId, reply: Result<(), NodeError>) -> Verdict {
///         if node == self.0 && self.1 == Verdict::Undecided {
///             let failed = Verdict::Impossible(Reason::Other("the leader has failed".into()));
///             self.1 = if reply.is_ok() { Verdict::Decided } else { failed };
///         }
///         self.1.clone()
///     }
///
///     fn output(self) -> Option<()> {
///         (self.1 == Verdict::Decided).then_some(())
///     }
/// }
/// # let [a, b] = [1, 2].map(|id| NodeId::new(id).unwrap());
/// # let mut rule = Leader(b, Verdict::Undecided);
/// # rule.begin(&[a, b]);
/// # assert_eq!(rule.reply(a, Ok(())), Verdict::Undecided);
/// # assert_eq!(rule.reply(b, Ok(())), Verdict::Decided);
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a quorum rule for replies of type `{Resp}`",
    label = "expected a rule, such as `quorum::majority()`",
    note = "to wait for a `Quorum` or another `QuorumSystem`, write `.decide(quorum::gather(system))`",
    note = "to wait for a number of replies, call `.threshold(n)`, `.majority()` or `.all()` instead",
    note = "for a closure, call `.quorum(function)` instead"
)]
pub trait QuorumRule<Resp> {
    /// The result of the call.
    type Output;

    /// Called once, before all replies, with the nodes of the call.
    fn begin(&mut self, nodes: &[NodeId]) -> Verdict;

    /// Called for each reply and each failure. A node that the caller left out is a failure here, because it
    /// will not reply.
    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict;

    /// The result, if the rule has decided.
    fn output(self) -> Option<Self::Output>;

    /// The quorum to wait for, if the rule only counts successes. Such a rule gets no replies before the quorum is
    /// decided, which costs less.
    fn counts(&self) -> Option<Quorum> {
        None
    }

    /// Whether successful, equal replies of those `nodes` for which `has` is true would decide the call; `None` if the rule
    /// cannot tell. [Stages](crate::Stage) choose their nodes by it. It may be called before `begin`.
    fn would_decide(&self, nodes: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        self.counts().map(|quorum| quorum.is_quorum(nodes, has))
    }

    /// Changes the output of the rule.
    fn map<T, F: FnOnce(Self::Output) -> T>(self, change: F) -> Map<Self, F>
    where
        Self: Sized,
    {
        Map { rule: self, change }
    }

    /// Requires both rules: decided when both have decided, and impossible as soon as one of them is. The
    /// output is a pair.
    ///
    /// Each rule decides on its own. If two rules contradict each other, such as matches by two different keys, this
    /// may be noticed only when the last node has replied. They may also count different nodes: for equal replies from a
    /// quorum, use [`agreement`](crate::quorum::agreement()).
    fn and<B: QuorumRule<Resp>>(self, other: B) -> And<Self, B>
    where
        Self: Sized,
        Resp: Clone,
    {
        And::new(self, other)
    }

    /// Accepts either rule: decided as soon as one of them has decided, and impossible when both are. If both
    /// decide at the same reply, the first rule wins. The output is a [`OneOf`](crate::quorum::OneOf).
    fn or<B: QuorumRule<Resp>>(self, other: B) -> Or<Self, B>
    where
        Self: Sized,
        Resp: Clone,
    {
        Or::new(self, other)
    }
}
