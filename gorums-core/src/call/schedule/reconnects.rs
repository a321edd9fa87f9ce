//! Lets a failover with `wait_for_ready` wait for all its nodes that are down at once, so that it goes to the first one that is back.

use std::pin::Pin;
use std::task::Context;

use crate::call::flight::Flight;
use crate::error::{Fault, NodeErrorKind};
use crate::id::MessageId;
use crate::link::channel::Channel;
use crate::link::ids::Target;

/// Resolves when a node that was down is back.
type Reconnect = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

pub(super) struct Reconnects {
    /// Set if the call has found all its nodes down. Its request then keeps its place in the queue of the first node, until another
    /// node is back.
    waits_in_first_queue: bool,
    /// By target. Empty until the call has to wait for a node.
    pending: Vec<Option<Reconnect>>,
}

impl Reconnects {
    pub(super) fn new(flight: &Flight) -> Self {
        let waits_in_first_queue = flight.targets.iter().all(|node| is_known_down(node.channel()));
        Self { waits_in_first_queue, pending: Vec::new() }
    }

    pub(super) fn waits_in_first_queue(&self) -> bool {
        self.waits_in_first_queue
    }

    /// Fails the request that waits in the queue of the first node, if that node is still down and another one is back.
    pub(super) fn leave_first_queue_if_other_node_is_back(
        &mut self,
        flight: &Flight,
        id: MessageId,
        cx: &mut Context<'_>,
    ) {
        if !self.waits_in_first_queue
            || !(1..flight.node_count()).any(|index| self.is_back(flight, index, cx))
        {
            return;
        }
        self.waits_in_first_queue = false;
        let first = Target::at(0);
        let channel = flight.node(first).channel();
        if is_known_down(channel) && channel.withdraw(id, flight.queue_place(first)) {
            channel.fail(id, Fault::unsent(NodeErrorKind::Unavailable, None));
        }
    }

    /// Whether a node is connected or closed. If it is neither, the call is woken when that changes.
    pub(super) fn is_back(&mut self, flight: &Flight, index: usize, cx: &mut Context<'_>) -> bool {
        self.pending.resize_with(flight.node_count(), || None);
        let reconnect =
            || -> Reconnect { Box::pin(flight.targets.get(index).channel().clone().reconnected()) };
        let is_back = self.pending[index].get_or_insert_with(reconnect).as_mut().poll(cx).is_ready();
        if is_back {
            self.pending[index] = None;
        }
        is_back
    }
}

fn is_known_down(channel: &Channel) -> bool {
    channel.with_queue(|queue| queue.is_failing_fast())
}
