//! The rule for replicated registers, which picks the newest reply from a quorum.
//!
//! Based on "Sharing Memory Robustly in Message-Passing Systems" (Attiya, Bar-Noy, Dolev, JACM 1995).

use std::cmp::Reverse;
use std::fmt::Debug;

use crate::error::NodeError;
use crate::essential;
use crate::id::NodeId;
use crate::method::reply_order::ReplyOrder;
use crate::quorum::gather::{Gather, Successes, gather};
use crate::quorum::rule::{QuorumRule, Verdict};
use crate::quorum::system::QuorumSystem;
use crate::quorum::table::NodeTable;
use crate::quorum::tally::Quorum;

/// A reply that carries a version. [`newest`](crate::QuorumCall::newest) requires it, and `majority()`,
/// `all()` and the other counting terminals use it to return the newest reply that they counted.
///
/// ```
/// use gorums::Versioned;
///
/// #[derive(Clone, PartialEq, prost::Message)]
/// struct Value {
///     #[prost(uint64, tag = "1")]
///     number: u64,
///     #[prost(uint32, tag = "2")]
///     writer: u32,
/// }
///
/// impl Versioned for Value {
///     type Version = (u64, u32);
///
///     fn version(&self) -> (u64, u32) {
///         (self.number, self.writer)
///     }
/// }
///
/// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), Value>; }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::QuorumError> {
/// let value = nodes.read(()).newest().await?;
/// # Ok(()) }
/// ```
///
/// Implement it for any reply type that your crate defines, including types generated from a `.proto` file.
/// For other types, use the [`newest`](crate::quorum::newest) rule. Different values must have different
/// versions. If several writers may choose the same number, pair it with the writer's id.
///
/// The counting terminals learn of the implementation from a service's generated code. They return the first
/// reply instead in an [`each`](crate::ConfigurationExt::each) call, for a handwritten
/// [`Method`](crate::Method), and if the reply type is a service's type parameter without a `Versioned`
/// bound. `newest()` works in all of these cases.
#[diagnostic::on_unimplemented(
    message = "cannot tell which of two `{Self}` values is newer",
    label = "has no version",
    note = "if your crate defines this type, implement `gorums::Versioned` for it, for example with \
            `type Version = u64;` and `fn version(&self) -> u64 {{ self.number }}`",
    note = "for any other type, such as a tuple, replace `.newest()` with \
            `.decide(gorums::quorum::newest(|reply: &YourReply| ..))`, whose closure returns the version"
)]
pub trait Versioned {
    /// The version type. The highest version is the newest.
    type Version: Ord;

    /// Returns the version of this reply.
    fn version(&self) -> Self::Version;
}

/// `None` is older than every value.
impl<T: Versioned> Versioned for Option<T> {
    type Version = Option<T::Version>;

    fn version(&self) -> Self::Version {
        self.as_ref().map(T::version)
    }
}

impl<Resp: Versioned> ReplyOrder<Resp> {
    /// The order by version.
    pub const DETECTED: Self = Self { is_newer: Some(|reply, other| reply.version() > other.version()) };
}

/// The rule that picks the newest reply from a quorum, returned by [`newest`] and [`newest_of`].
#[derive(Clone)]
pub struct NewestRule<R, W, F, Resp> {
    gather: Gather<R, Resp>,
    write: W,
    timestamp: F,
}

/// Waits for successful replies from a majority of the nodes, and returns the one with the highest timestamp.
///
/// If the reply type implements [`Versioned`], the [`newest`](crate::QuorumCall::newest) terminal does the
/// same without a closure. Use this rule for other types, or to learn which nodes hold the value.
///
/// ```
/// # #[derive(Clone)] struct Value { version: u64, writer: u32 }
/// # trait Register {
/// #     fn read(&self, _: ()) -> gorums::QuorumCall<(), Value>;
/// #     fn write(&self, _: Value) -> gorums::QuorumCall<Value, ()>;
/// # }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::QuorumError> {
/// use gorums::quorum::newest;
///
/// let newest = nodes.read(()).decide(newest(|value: &Value| (value.version, value.writer))).await?;
/// // Ensure that later reads find the value too.
/// let value = newest.write_back(|value| nodes.write(value).majority()).await?;
/// # Ok(()) }
/// ```
///
/// Different values must have different timestamps. If several writers may choose the same number, pair it
/// with the writer's id.
pub fn newest<F: Fn(&Resp) -> T, T: Ord, Resp>(timestamp: F) -> NewestRule<Quorum, Quorum, F, Resp> {
    newest_of(Quorum::Majority, Quorum::Majority, timestamp)
}

/// Like [`newest`], but with custom quorums: waits for a `read` quorum, and finds values that were written to
/// a `write` quorum. [`ReadWrite`](crate::quorum::ReadWrite) checks that these quorums intersect.
pub fn newest_of<R, W, F, T, Resp>(read: R, write: W, timestamp: F) -> NewestRule<R, W, F, Resp>
where
    R: QuorumSystem,
    W: QuorumSystem,
    F: Fn(&Resp) -> T,
    T: Ord,
{
    NewestRule { gather: gather(read), write, timestamp }
}

/// The newest reply, and the nodes that have it. See [`newest`] for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Newest<Resp> {
    /// The reply with the highest timestamp. In a tie, the first to arrive wins.
    pub value: Resp,
    /// The nodes that replied with this timestamp, in order of arrival.
    pub holders: Vec<NodeId>,
    /// Whether the value might not yet be stored on a quorum. If so, another reader may still get an older
    /// one, unless you [write the value back](Self::write_back) first.
    pub needs_write_back: bool,
}

impl<Resp: Clone> Newest<Resp> {
    /// Returns the value once a quorum holds it. If that is not certain yet, calls `write`, which must write
    /// the value to a quorum. Its calls are [essential](crate::CallOptions::essential), because the read was
    /// already admitted.
    ///
    /// # Errors
    ///
    /// Fails if `write` fails. In that case, do not use the value: a later read may not find it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `write`. As with an error, do not use the value afterwards.
    pub async fn write_back<T, E, W>(self, write: impl FnOnce(Resp) -> W) -> Result<Resp, E>
    where
        W: IntoFuture<Output = Result<T, E>>,
    {
        if self.needs_write_back {
            let write = essential::within(&|_| {}, || write(self.value.clone()).into_future());
            essential::scope(|_| {}, write).await?;
        }
        Ok(self.value)
    }
}

impl<R, W, F, T, Resp> QuorumRule<Resp> for NewestRule<R, W, F, Resp>
where
    R: QuorumSystem,
    W: QuorumSystem,
    F: Fn(&Resp) -> T,
    T: Ord,
{
    type Output = Newest<Resp>;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        self.gather.begin(nodes)
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        self.gather.reply(node, reply)
    }

    fn output(self) -> Option<Self::Output> {
        let Self { gather, write, timestamp } = self;
        let nodes = gather.members();
        let replies = gather.output()?;
        let highest = replies.iter().map(|(_, reply)| timestamp(reply)).max()?;

        let mut value = None;
        let mut holders = Vec::new();
        for (node, reply) in replies {
            if timestamp(&reply) == highest {
                value.get_or_insert(reply);
                holders.push(node);
            }
        }

        let holding = NodeTable::new(&holders, |_| ());
        let needs_write_back = !write.is_quorum(&nodes, &|node| holding.get(node).is_some());
        Some(Newest { value: value?, holders, needs_write_back })
    }

    fn counts(&self) -> Option<Quorum> {
        self.gather.counts()
    }

    fn would_decide(&self, nodes: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        self.gather.would_decide(nodes, has)
    }
}

impl_debug! { NewestRule<R: Debug, W: Debug, F, Resp>, |rule| write = rule.write }

/// The rule behind the [`newest`](crate::QuorumCall::newest) terminal. It outputs the newest reply from a
/// quorum.
#[derive(Clone, Debug)]
pub struct NewestReply<Resp> {
    gather: Gather<Quorum, Resp>,
    /// Storing this function keeps the `Versioned` bound off the type and its rule. The compiler would
    /// otherwise report a missing implementation three times.
    pick_newest: fn(Successes<Resp>) -> Option<Resp>,
}

impl<Resp: Versioned> NewestReply<Resp> {
    pub(crate) fn new(read: Quorum) -> Self {
        Self { gather: gather(read), pick_newest: Self::pick_newest }
    }

    /// Returns an equivalent rule that also reports which nodes hold the newest reply.
    pub(crate) fn with_holders(self) -> impl QuorumRule<Resp, Output = Newest<Resp>> {
        NewestRule { gather: self.gather, write: Quorum::Majority, timestamp: Resp::version }
    }

    fn pick_newest(replies: Successes<Resp>) -> Option<Resp> {
        // `min_by_key` returns the first of several equal replies, whereas `max_by_key` would return the
        // last.
        replies.into_iter().map(|(_, reply)| reply).min_by_key(|reply| Reverse(reply.version()))
    }
}

impl<Resp> QuorumRule<Resp> for NewestReply<Resp> {
    type Output = Resp;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        self.gather.begin(nodes)
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        self.gather.reply(node, reply)
    }

    fn output(self) -> Option<Resp> {
        self.gather.output().and_then(self.pick_newest)
    }

    fn counts(&self) -> Option<Quorum> {
        self.gather.counts()
    }
}
