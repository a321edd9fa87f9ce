//! Dissemination and aggregation over a tree: an announcement travels down from the root, and the nodes'
//! answers are added up on the way back.
//!
//! A quorum call makes one process send to every node, and receive from every node. In a tree, each node talks
//! only to its parent and to at most [`FANOUT`] children, at the cost of one round trip per level.
//!
//! The nodes fill the tree level by level, in the order of their ids. Each round rotates that order by one, so
//! the nodes take turns as the root and share the work of relaying. With seven nodes:
//!
//! ```text
//!     round 0             round 1
//!        1                   2
//!     ┌──┼──┐             ┌──┼──┐
//!     2  3  4             3  4  5
//!  ┌──┼──┐             ┌──┼──┐
//!  5  6  7             6  7  1
//! ```
//!
//! If a node fails or does not answer in time, its parent *adopts* its children and calls them directly. The
//! announcer does the same for the root, so a failed relay costs only its own answer.
//!
//! ```
//! use gorums::{BoundSystem, System};
//! use protocols::tree::{Announcement, Member, RelayServer, Tree};
//!
//! // On each node. This one answers with a vote.
//! fn serve(bound: BoundSystem) -> System {
//!     let tree = Tree::new(bound.configuration());
//!     let member = Member::new(bound.id(), tree, |block| u64::from(!block.payload.is_empty()));
//!     bound.add_service(RelayServer::new(member)).serve()
//! }
//!
//! // On a member or a client.
//! async fn is_accepted(nodes: &gorums::Configuration, block: Announcement) -> bool {
//!     let votes = Tree::new(nodes).announce(&block).await.sum;
//!     votes > nodes.len() as u64 / 2
//! }
//! ```
//!
//! # Assumptions and limitations
//!
//! - The announcer and all nodes use the same node ids.
//! - An adopted node can receive an announcement twice, and different rounds can overtake one another. The
//!   `answer` function must be safe to repeat. A tally still counts each node at most once.
//! - A node that is missing from a tally may have received the announcement all the same.
//! - A hung relay holds up the round until its timeout, which doubles with each level below it. Inside a
//!   handler, calls inherit its deadline, so that has to be longer than the root's timeout and the round together.
//! - Relays are trusted. If nodes may lie, aggregate signatures instead of numbers.
//! - The tree saves messages, not connections: every member still connects to every other.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use gorums::{Configuration, Node, NodeId, ServerContext, Status};

/// The maximum number of children per node. A higher value makes the tree flatter, and its relays busier.
pub const FANOUT: usize = 3;
/// How long a parent waits for a leaf. It must cover a round trip with your largest announcement, and the
/// `answer` function.
pub const HOP_TIMEOUT: Duration = Duration::from_millis(500);

/// A message for every node.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Announcement {
    /// Selects the tree.
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// The content.
    #[prost(bytes = "bytes", tag = "2")]
    pub payload: Bytes,
}

/// The combined answers of some nodes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Tally {
    /// The sum of the answers.
    #[prost(uint64, tag = "1")]
    pub sum: u64,
    /// The ids of the nodes that answered.
    #[prost(uint32, repeated, tag = "2")]
    pub nodes: Vec<u32>,
}

impl Tally {
    fn merge(mut self, other: Self) -> Self {
        self.sum = self.sum.saturating_add(other.sum);
        self.nodes.extend(other.nodes);
        self
    }
}

/// The service of every node in the tree.
#[gorums::service(package = "protocols.tree")]
pub trait Relay {
    /// Passes an announcement to this node's subtree, and returns the subtree's answers.
    #[rpc(idempotent)]
    async fn relay(&self, ctx: &ServerContext, announcement: Announcement) -> Result<Tally, Status>;
}

/// The trees of all rounds. A node's *position* is its index in a round's tree, level by level from the root.
#[derive(Clone, Debug)]
pub struct Tree {
    /// Sorted by id, so that every process builds the same trees.
    nodes: Vec<Node>,
}

impl Tree {
    /// Creates the trees over `nodes`, which must contain every member.
    pub fn new(nodes: &Configuration) -> Self {
        Self { nodes: nodes.sorted_by(gorums::id).nodes().to_vec() }
    }

    /// Sends an announcement to every node that can be reached, and returns their answers. Check the tally's
    /// `nodes` to see whether they are a quorum.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the announcement may reach only some nodes.
    pub async fn announce(&self, announcement: &Announcement) -> Tally {
        let root = 0..self.nodes.len().min(1);
        self.collect(root, announcement).await
    }

    /// Collects the answers of the subtrees at `positions`, concurrently. The future is boxed because it is
    /// recursive.
    fn collect<'a>(
        &'a self,
        positions: Range<usize>,
        announcement: &'a Announcement,
    ) -> BoxFuture<'a, Tally> {
        Box::pin(async move {
            let subtrees = positions.map(|position| self.collect_subtree(position, announcement));
            join_all(subtrees).await.into_iter().fold(Tally::default(), Tally::merge)
        })
    }

    async fn collect_subtree(&self, position: usize, announcement: &Announcement) -> Tally {
        let node = self.node_at(position, announcement.round);
        let call = node.relay(announcement.clone()).timeout(self.timeout(position));

        // Use either the node's tally or its children's, never both, so that no answer counts twice.
        match call.await {
            Ok(tally) => tally,
            Err(error) => {
                tracing::debug!(%error, "adopting the children of a failed node");
                self.collect(self.children(position), announcement).await
            }
        }
    }

    /// Returns how long to wait for the node at `position`. The time doubles with each level below the node,
    /// because it may have to wait out a child's timeout, and then start over with that child's children.
    fn timeout(&self, position: usize) -> Duration {
        // The first child's subtree is always the deepest.
        match self.children(position).next() {
            Some(child) => 2 * self.timeout(child),
            None => HOP_TIMEOUT,
        }
    }

    fn children(&self, position: usize) -> Range<usize> {
        let first = position * FANOUT + 1;
        first..(first + FANOUT).min(self.nodes.len())
    }

    fn node_at(&self, position: usize, round: u64) -> &Node {
        let root = (round % self.nodes.len() as u64) as usize;
        &self.nodes[(root + position) % self.nodes.len()]
    }

    fn position_of(&self, id: NodeId, round: u64) -> Option<usize> {
        (0..self.nodes.len()).find(|&position| self.node_at(position, round).id() == id)
    }
}

/// A node in the tree.
#[derive(Debug)]
pub struct Member<F> {
    id: NodeId,
    tree: Tree,
    answer: F,
}

impl<F: Fn(&Announcement) -> u64> Member<F> {
    /// Creates the node `id`, which passes each announcement to `answer`.
    pub fn new(id: NodeId, tree: Tree, answer: F) -> Self {
        Self { id, tree, answer }
    }
}

impl<F: Fn(&Announcement) -> u64 + Send + Sync + 'static> Relay for Member<F> {
    async fn relay(&self, ctx: &ServerContext, announcement: Announcement) -> Result<Tally, Status> {
        let Some(position) = self.tree.position_of(self.id, announcement.round) else {
            return Err(Status::failed_precondition("this node is not in its own tree: check its id"));
        };
        let own = Tally { sum: (self.answer)(&announcement), nodes: vec![self.id.get()] };

        // Let the parent's next announcement start. Otherwise, it would spend its timeout waiting for this one's
        // subtree.
        ctx.release();

        let below = self.tree.collect(self.tree.children(position), &announcement).await;
        Ok(own.merge(below))
    }
}
