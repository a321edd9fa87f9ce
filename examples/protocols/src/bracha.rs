//! Reliable broadcast among n > 3f nodes, up to f of which may be Byzantine. Either all correct nodes deliver
//! the same value, or none delivers anything.
//!
//! Based on figure 1 of "Asynchronous Byzantine Agreement Protocols" (Bracha, Information and Computation
//! 1987).
//!
//! One node, the *origin*, broadcasts a value. Each node counts the messages for each value, and takes each
//! of these steps at most once:
//!
//! 1. After *initial* from the origin, more than (n + f) / 2 *echo* messages, or f + 1 *ready* messages, it
//!    sends *echo* to all nodes.
//! 2. After more than (n + f) / 2 *echo* messages, or f + 1 *ready* messages, it sends *ready* to all nodes.
//! 3. After 2f + 1 *ready* messages, it delivers the value.
//!
//! The paper assumes reliable links, but a multicast can be lost silently. Each message is therefore an
//! idempotent RPC that is retried until it succeeds, and a node that restarts resends all its earlier
//! messages.
//!
//! # Counting messages
//!
//! A node counts incoming messages, not replies to its own calls, and feeds them directly to a quorum rule.
//! Here, [`matching`] decides once enough nodes have sent the same value:
//!
//! ```
//! use gorums::NodeId;
//! use gorums::quorum::{QuorumRule, Verdict, matching};
//!
//! let nodes = [1, 2, 3, 4].map(|id| NodeId::new(id).unwrap());
//! let f = (nodes.len() - 1) / 3;
//! let mut echoes = matching::<u64>(usize::midpoint(nodes.len(), f) + 1); // more than (n + f) / 2
//! echoes.begin(&nodes);
//! assert_eq!(echoes.reply(nodes[0], Ok(7)), Verdict::Undecided);
//! assert_eq!(echoes.reply(nodes[1], Ok(8)), Verdict::Undecided); // a liar
//! assert_eq!(echoes.reply(nodes[1], Ok(7)), Verdict::Undecided); // who counts once
//! assert_eq!(echoes.reply(nodes[2], Ok(7)), Verdict::Undecided);
//! assert_eq!(echoes.reply(nodes[3], Ok(7)), Verdict::Decided);
//! ```
//!
//! # Assumptions and limitations
//!
//! - Messages carry no sender field. A handler gets the sender's id from `ctx.peer_id()`, and rejects anyone
//!   who is not one of the n nodes. Only mutual TLS keeps a node from impersonating another.
//! - [`Memory`] stands for a disk. In production, sync it before a handler replies or a message is sent.
//! - Values are delivered through a channel, so a value is lost if the process exits before the application
//!   has read it. A real service has to persist the delivery and its effect atomically.
//! - Nothing is ever deleted, so a lying node can exhaust the other nodes' memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::quorum::{Matching, QuorumRule, matching};
use gorums::{Configuration, NodeErrorKind, NodeId, ServerContext, Status};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;

use crate::lock;

/// How long a node waits before it resends a message after a transient error.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause after a permanent error. The message is still resent, because an operator may fix the receiver.
const LONG_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of a node's own broadcasts that it has not delivered yet. Without a limit, broadcasts
/// would pile up under overload and delay one another.
pub const MAX_UNDELIVERED: usize = 128;

/// A value, and the broadcast that it belongs to.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Message {
    /// The id of the node that started the broadcast.
    #[prost(uint32, tag = "1")]
    pub origin: u32,
    /// Distinguishes the origin's broadcasts.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The value being broadcast.
    #[prost(uint64, tag = "3")]
    pub value: u64,
}

/// The three kinds of message that the nodes exchange.
#[gorums::service(package = "protocols.bracha")]
pub trait Broadcast {
    /// Starts a broadcast. Only the origin sends this message.
    #[rpc(idempotent)]
    async fn initial(&self, ctx: &ServerContext, message: Message) -> Result<(), Status>;

    /// Reports that the sender has received this value from the origin.
    #[rpc(idempotent)]
    async fn echo(&self, ctx: &ServerContext, message: Message) -> Result<(), Status>;

    /// Reports that the sender knows that no other value can be delivered.
    #[rpc(idempotent)]
    async fn ready(&self, ctx: &ServerContext, message: Message) -> Result<(), Status>;
}

/// A message, tagged with its step in the protocol.
#[derive(Clone, Debug)]
enum Step {
    Initial(Message),
    Echo(Message),
    Ready(Message),
}

/// A quorum rule that decides once enough nodes have sent the same value.
type Tally = Matching<fn(&u64) -> u64, u64, u64>;

/// A node's state for one broadcast. The tallies count only the first message of each kind from each node.
#[derive(Clone, Debug)]
struct Instance {
    has_echoed: bool,
    is_ready: bool,
    has_delivered: bool,
    /// Decides after more than (n + f) / 2 matching echoes. At most one value can get that many.
    echoes: Tally,
    /// Decides after f + 1 matching ready messages, at least one of which must be from a correct node.
    some_ready: Tally,
    /// Decides after 2f + 1 matching ready messages. At least f + 1 of them are from correct nodes, so every
    /// other correct node will become ready too.
    enough_ready: Tally,
}

impl Instance {
    fn new(nodes: &[NodeId]) -> Self {
        let n = nodes.len();
        let f = n.saturating_sub(1) / 3;
        let rule = |needed| {
            let mut rule = matching(needed);
            rule.begin(nodes);
            rule
        };

        Self {
            has_echoed: false,
            is_ready: false,
            has_delivered: false,
            echoes: rule(usize::midpoint(n, f) + 1),
            some_ready: rule(f + 1),
            enough_ready: rule(2 * f + 1),
        }
    }
}

/// The state of a node that must survive a restart.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    instances: BTreeMap<(u32, u64), Instance>,
    sent: Vec<Step>,
    /// The number of this node's next broadcast.
    next_number: u64,
    /// The numbers of this node's broadcasts that it has not delivered yet.
    undelivered: BTreeSet<u64>,
}

/// A participant in the broadcast protocol.
#[derive(Clone, Debug)]
pub struct Node {
    id: NodeId,
    nodes: Configuration,
    memory: Memory,
    delivered: UnboundedSender<Message>,
}

impl Node {
    /// Starts the node `id`, and resends every message that it sent before a restart. `nodes` contains all
    /// members, including this one. Delivered messages are sent to `delivered`.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn start(
        id: NodeId,
        nodes: Configuration,
        memory: Memory,
        delivered: UnboundedSender<Message>,
    ) -> Self {
        let node = Self { id, nodes, memory, delivered };

        let sent = lock(&node.memory.inner).sent.clone();
        for step in &sent {
            node.send(step);
        }
        node
    }

    /// Starts a broadcast, and returns its number without waiting for its delivery.
    ///
    /// # Errors
    ///
    /// Fails, and sends nothing, while [`MAX_UNDELIVERED`] of this node's broadcasts are undelivered.
    pub fn broadcast(&self, value: u64) -> Result<u64, Status> {
        let mut inner = lock(&self.memory.inner);
        if inner.undelivered.len() >= MAX_UNDELIVERED {
            return Err(Status::resource_exhausted("too many broadcasts are undelivered; try again later"));
        }

        let number = inner.next_number;
        inner.next_number += 1;
        inner.undelivered.insert(number);

        self.send_and_record(&mut inner, Step::Initial(Message { origin: self.id.get(), number, value }));
        Ok(number)
    }

    /// Sends a step, and records it so that it is resent after a restart.
    fn send_and_record(&self, inner: &mut Inner, step: Step) {
        self.send(&step);
        inner.sent.push(step);
    }

    /// Sends a step to every node, and keeps retrying until that node acknowledges it.
    fn send(&self, step: &Step) {
        for node in &self.nodes {
            let node = node.clone();
            let step = step.clone();
            tokio::spawn(async move {
                loop {
                    let call = match &step {
                        Step::Initial(message) => node.initial(message.clone()),
                        Step::Echo(message) => node.echo(message.clone()),
                        Step::Ready(message) => node.ready(message.clone()),
                    };

                    // If the node is down, wait for it to reconnect instead of failing fast. Otherwise, every
                    // message that the node has missed would be resent after each pause.
                    match call.wait_for_ready(true).await {
                        Ok(()) => return,
                        Err(error) if matches!(error.kind(), NodeErrorKind::Closed) => return,
                        Err(error) if error.is_transient() => sleep(PAUSE).await,
                        Err(error) => {
                            eprintln!("{step:?} was rejected: {error:#}");
                            sleep(LONG_PAUSE).await;
                        }
                    }
                }
            });
        }
    }

    /// Handles a member's message, and takes any of the paper's three steps that it enables.
    fn receive(&self, from: NodeId, step: &Step) {
        let mut inner = lock(&self.memory.inner);
        let (Step::Initial(message) | Step::Echo(message) | Step::Ready(message)) = step;
        let key = (message.origin, message.number);

        let nodes: Vec<_> = self.nodes.iter().map(gorums::Node::id).collect();
        let instance = inner.instances.entry(key).or_insert_with(|| Instance::new(&nodes));

        let mut initial = None;
        match step {
            Step::Initial(_) => initial = (from.get() == message.origin).then_some(message.value),
            Step::Echo(_) => {
                instance.echoes.reply(from, Ok(message.value));
            }
            Step::Ready(_) => {
                instance.some_ready.reply(from, Ok(message.value));
                instance.enough_ready.reply(from, Ok(message.value));
            }
        }

        let with_value = |value| Message { value, ..message.clone() };
        let supported = agreed(&instance.echoes).or_else(|| agreed(&instance.some_ready));
        let mut next = Vec::new();

        // Step 1: echo the origin's value, or a value that enough other nodes support.
        if let Some(value) = initial.or(supported).filter(|_| !instance.has_echoed) {
            instance.has_echoed = true;
            next.push(Step::Echo(with_value(value)));
        }

        // Step 2: send ready once enough nodes support a value.
        if let Some(value) = supported.filter(|_| !instance.is_ready) {
            instance.is_ready = true;
            next.push(Step::Ready(with_value(value)));
        }

        // Step 3: deliver once 2f + 1 nodes are ready.
        if let Some(value) = agreed(&instance.enough_ready).filter(|_| !instance.has_delivered) {
            instance.has_delivered = true;
            // The application may have dropped the receiver.
            let _ = self.delivered.send(with_value(value));

            if message.origin == self.id.get() {
                inner.undelivered.remove(&message.number);
            }
        }

        for step in next {
            self.send_and_record(&mut inner, step);
        }
    }

    /// Returns the id of the request's sender, or an error if the sender is not a member.
    fn sender(&self, ctx: &ServerContext) -> Result<NodeId, Status> {
        let member = ctx.peer_id().filter(|id| self.nodes.node(*id).is_some());
        member.ok_or_else(|| Status::permission_denied("only members take part in broadcasts"))
    }
}

/// Returns the value that enough nodes have sent, if there is one.
fn agreed(tally: &Tally) -> Option<u64> {
    tally.clone().output().and_then(|votes| votes.first().map(|(_, value)| *value))
}

impl Broadcast for Node {
    async fn initial(&self, ctx: &ServerContext, message: Message) -> Result<(), Status> {
        self.receive(self.sender(ctx)?, &Step::Initial(message));
        Ok(())
    }

    async fn echo(&self, ctx: &ServerContext, message: Message) -> Result<(), Status> {
        self.receive(self.sender(ctx)?, &Step::Echo(message));
        Ok(())
    }

    async fn ready(&self, ctx: &ServerContext, message: Message) -> Result<(), Status> {
        self.receive(self.sender(ctx)?, &Step::Ready(message));
        Ok(())
    }
}
