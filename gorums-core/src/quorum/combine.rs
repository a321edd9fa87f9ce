//! Rules that combine or transform other rules.

use std::fmt;

use crate::error::NodeError;
use crate::id::NodeId;
use crate::quorum::rule::{QuorumRule, Reason, Verdict};
use crate::quorum::tally::Quorum;

/// The rule returned by [`QuorumRule::map`].
#[derive(Clone)]
pub struct Map<R, F> {
    pub(super) rule: R,
    pub(super) change: F,
}

impl<Resp, R: QuorumRule<Resp>, T, F: FnOnce(R::Output) -> T> QuorumRule<Resp> for Map<R, F> {
    type Output = T;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        self.rule.begin(nodes)
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        self.rule.reply(node, reply)
    }

    fn output(self) -> Option<T> {
        self.rule.output().map(self.change)
    }

    fn counts(&self) -> Option<Quorum> {
        self.rule.counts()
    }

    fn would_decide(&self, nodes: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        self.rule.would_decide(nodes, has)
    }

    fn awaits_preferred(&self) -> Option<bool> {
        self.rule.awaits_preferred()
    }
}

impl<R: fmt::Debug, F> fmt::Debug for Map<R, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Map").field(&self.rule).finish()
    }
}

/// The rule returned by [`QuorumRule::and`].
#[derive(Clone, Debug)]
pub struct And<A, B> {
    first: A,
    second: B,
    verdict: Verdict,
}

impl<A, B> And<A, B> {
    pub(super) fn new(first: A, second: B) -> Self {
        Self { first, second, verdict: Verdict::Undecided }
    }

    fn judge(&mut self, first: Verdict, second: Verdict) -> Verdict {
        if self.verdict == Verdict::Undecided {
            self.verdict = match (first, second) {
                (Verdict::Impossible(reason), _) | (_, Verdict::Impossible(reason)) => {
                    Verdict::Impossible(reason)
                }
                (Verdict::Decided, Verdict::Decided) => Verdict::Decided,
                (Verdict::Undecided, _) | (_, Verdict::Undecided) => Verdict::Undecided,
            };
        }
        self.verdict.clone()
    }
}

impl<Resp: Clone, A: QuorumRule<Resp>, B: QuorumRule<Resp>> QuorumRule<Resp> for And<A, B> {
    type Output = (A::Output, B::Output);

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        let first = self.first.begin(nodes);
        let second = self.second.begin(nodes);
        self.judge(first, second)
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        let first = self.first.reply(node, reply.clone());
        let second = self.second.reply(node, reply);
        self.judge(first, second)
    }

    fn output(self) -> Option<Self::Output> {
        self.first.output().zip(self.second.output())
    }

    fn would_decide(&self, nodes: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        Some(self.first.would_decide(nodes, has)? & self.second.would_decide(nodes, has)?)
    }

    fn awaits_preferred(&self) -> Option<bool> {
        self.first.awaits_preferred().max(self.second.awaits_preferred())
    }
}

/// The output of [`QuorumRule::or`], taken from the first rule if it decided, or else from the second.
///
/// ```
/// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::QuorumError> {
/// use gorums::quorum::{OneOf, QuorumRule, all, matching};
///
/// match nodes.read(()).decide(matching::<u64>(3).or(all())).await? {
///     OneOf::First(same) => println!("three nodes have {}", same[0].1),
///     OneOf::Second(replies) => println!("no three of {} nodes agree", replies.len()),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OneOf<A, B> {
    /// The first rule decided.
    First(A),
    /// Only the second rule decided.
    Second(B),
}

/// The rule returned by [`QuorumRule::or`].
#[derive(Clone, Debug)]
pub struct Or<A, B> {
    first: A,
    second: B,
    verdict: Verdict,
    /// The first rule's own verdict, which may become final after the second rule has decided.
    first_verdict: Verdict,
}

impl<A, B> Or<A, B> {
    pub(super) fn new(first: A, second: B) -> Self {
        Self { first, second, verdict: Verdict::Undecided, first_verdict: Verdict::Undecided }
    }

    fn judge(&mut self, first: Verdict, second: Verdict) -> Verdict {
        self.first_verdict = first.clone();
        if self.verdict == Verdict::Undecided {
            self.verdict = match (first, second) {
                (Verdict::Decided, _) | (_, Verdict::Decided) => Verdict::Decided,
                (Verdict::Impossible(first), Verdict::Impossible(second)) => {
                    Verdict::Impossible(Reason::Neither(Box::new(first), Box::new(second)))
                }
                (Verdict::Undecided, _) | (_, Verdict::Undecided) => Verdict::Undecided,
            };
        }
        self.verdict.clone()
    }
}

impl<Resp: Clone, A: QuorumRule<Resp>, B: QuorumRule<Resp>> QuorumRule<Resp> for Or<A, B> {
    type Output = OneOf<A::Output, B::Output>;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        let first = self.first.begin(nodes);
        let second = self.second.begin(nodes);
        self.judge(first, second)
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        let first = self.first.reply(node, reply.clone());
        let second = self.second.reply(node, reply);
        self.judge(first, second)
    }

    fn output(self) -> Option<Self::Output> {
        if self.first_verdict == Verdict::Decided {
            self.first.output().map(OneOf::First)
        } else {
            self.second.output().map(OneOf::Second)
        }
    }

    fn would_decide(&self, nodes: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        self.first.would_decide(nodes, has).max(self.second.would_decide(nodes, has))
    }

    fn awaits_preferred(&self) -> Option<bool> {
        // The rule that provides the output may itself contain an `or`.
        let awaits = match self.first_verdict {
            Verdict::Undecided => Some(true),
            Verdict::Decided => self.first.awaits_preferred(),
            Verdict::Impossible(_) => self.second.awaits_preferred(),
        };
        awaits.or(Some(false))
    }
}
