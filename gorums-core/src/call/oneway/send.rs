//! Queues a one-way message for its nodes, and optionally waits for room in their queues or for the handover
//! to their transports.

use std::future::poll_fn;

use tokio::time::Instant;

use crate::backlog::Detach;
use crate::call::description::Description;
use crate::call::detach::{PendingDetach, UnsentWork};
use crate::call::flight::{Kind, Places};
use crate::call::reader::Reader;
use crate::call::replies::Replies;
use crate::call::request::{CallRequests, Timing};
use crate::call::stage::NO_RULE;
use crate::call::start::{Recipients, Setup};
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumError, QuorumErrorKind};
use crate::id::MessageId;
use crate::link::calls::entry::Mode;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::link::queue::{Awaits, UnsentRequest};
use crate::quorum::tally::{Quorum, Tally};
use crate::util::cooperation::cooperate;

/// A one-way message that has been offered to its nodes' queues. It has no entry in the call table.
struct OfferedMessage {
    /// The message id, or `None` if there are no nodes.
    id: Option<MessageId>,
    queue_places: Places,
    /// The errors for the nodes whose queues did not accept the message.
    errors: Vec<NodeError>,
    timing: Timing,
}

impl<Req> Description<Req, ()> {
    /// Queues the message, without waiting.
    pub(super) fn send(&mut self, quorum: Quorum) -> Result<(), QuorumError> {
        let offered = self.offer_unregistered();
        self.setup.check_quorum_queued(quorum, offered)
    }

    /// Queues the message, and waits until there is room for it.
    pub(super) async fn enqueue_when_room(&mut self, quorum: Quorum) -> Result<(), QuorumError> {
        let mut offered = self.offer_unregistered();
        offered.wait_for_room(&self.setup.targets).await;
        self.setup.check_quorum_queued(quorum, offered)
    }

    fn offer_unregistered(&mut self) -> OfferedMessage {
        let (setup, requests, _) = self.prepare();
        setup.offer_unregistered(&requests)
    }

    /// Starts a one-way call, and waits until the message has been handed to the transport for a quorum of
    /// nodes. If one node fails, the others still receive the message.
    pub(super) async fn hand_to_transports(mut self, quorum: Quorum) -> Result<(), QuorumError> {
        let (handover, decoder) = {
            let (setup, requests, decoder) = self.prepare();
            (setup.start_handover(quorum, &requests), decoder)
        };
        let Some((reader, needed)) = handover else {
            cooperate().await;
            return Ok(());
        };

        let mut replies = Replies { reader, decoder };
        drop(self);
        wait_for_handover(&mut replies, needed).await
    }
}

impl Setup {
    /// Offers the message to every node, without registering a call.
    fn offer_unregistered(&self, requests: &CallRequests<'_>) -> OfferedMessage {
        let now = Instant::now();
        let timing = Timing::new(self.deadline_from_options(now), now);
        let mut errors = Vec::new();
        let id = self.targets.pool().map(|pool| pool.pending().next_one_way_id());

        let recipients = Recipients { targets: &self.targets, requests, lagging_targets: &[] };
        let on_refusal = &mut |node: &Node, fault: Fault| errors.push(fault.into_node_error(node));
        let places = id.map_or_default(|id| self.offer(id, Awaits::Nothing, timing, recipients, on_refusal));

        OfferedMessage { id, queue_places: places, errors, timing }
    }

    /// Succeeds if a quorum of the nodes' queues accepted the message. On success, counts a miss for each
    /// node whose queue rejected it.
    fn check_quorum_queued(&mut self, quorum: Quorum, offered: OfferedMessage) -> Result<(), QuorumError> {
        let size = self.targets.len();
        let errors = offered.errors;
        let skipped = errors.iter().filter(|error| error.is_left_out()).count();
        let needed = self.needed_nodes(quorum, skipped);
        let queued = size - errors.len();

        if let Some(mut telemetry) = self.telemetry.take() {
            telemetry.record_one_way_outcome(&errors, queued >= needed);
        }

        if queued < needed {
            let counts = (needed, queued, size);
            return Err(QuorumError::new(QuorumErrorKind::SendFailure, self.method.name, counts, errors));
        }

        for error in errors.iter().filter(|error| !error.is_left_out()) {
            let nodes = self.targets.iter().filter(|node| node.id() == error.node());
            nodes.for_each(|node| node.channel().record_missed(error.kind()));
        }
        Ok(())
    }

    /// Starts a call that waits for its message to reach the transport, and returns the call with the number
    /// of nodes it needs. Returns `None` if the call skips all nodes and has therefore already succeeded.
    fn start_handover(&mut self, quorum: Quorum, requests: &CallRequests<'_>) -> Option<(Reader, usize)> {
        let skipped = requests.overrides.iter().filter(|node_override| node_override.skipped).count();
        let needed = self.needed_nodes(quorum, skipped);
        if needed == 0 {
            let result = self.check_quorum_queued(quorum, self.offer_unregistered(requests));
            debug_assert!(result.is_ok(), "a call that requires no nodes cannot fail");
            return None;
        }

        let tally = Tally::new(Quorum::Threshold(needed), self.targets.len());
        Some((self.start(Kind::OneWay, Mode::Handover(tally), requests), needed))
    }

    /// Returns how many nodes must accept the message. `Quorum::All` means all nodes that are not `skipped`.
    fn needed_nodes(&self, quorum: Quorum, skipped: usize) -> usize {
        quorum.needed(self.targets.len()) - if quorum == Quorum::All { skipped } else { 0 }
    }
}

async fn wait_for_handover(replies: &mut Replies<()>, needed: usize) -> Result<(), QuorumError> {
    let mut handed_over = 0;
    let mut errors = Vec::new();
    while handed_over < needed {
        let reply = poll_fn(|cx| replies.poll_with(Reader::poll_result, NO_RULE, cx)).await;
        match reply.map(|reply| reply.result) {
            Some(Ok(())) => handed_over += 1,
            Some(Err(error)) => errors.push(error),
            None => return Err(replies.fail(needed, errors)),
        }
    }

    poll_fn(|cx| replies.flight_mut().poll_succeed(cx)).await;
    poll_fn(|cx| replies.reader.cooperation.poll_spend(cx)).await;
    Ok(())
}

impl OfferedMessage {
    /// Waits until the message fits within the limit of each node's queue. Records an error for each node
    /// that drops it or has no room by the deadline.
    async fn wait_for_room(&mut self, targets: &Targets) {
        let Timing { deadline, now: started, .. } = self.timing;
        let Some(id) = self.id else { return cooperate().await };

        let mut detaching = None;
        for (node, &place) in targets.iter().zip(&self.queue_places).filter(|(_, place)| place.is_some()) {
            let unsent = UnsentRequest { id, place, awaits: Awaits::Nothing, call_needs_node: true, started };
            if PendingDetach::detach_or_block(&mut detaching, node, UnsentWork::Request(unsent), deadline)
                == Detach::Dropped
            {
                self.errors.push(node.unsent_error());
            }
        }

        // Yield periodically. Otherwise, a caller that always finds room in the queues would starve the tasks
        // that send the messages.
        cooperate().await;

        let Some(mut detaching) = detaching else { return };
        poll_fn(|cx| detaching.poll(cx)).await;

        let late = |node: &Node| Fault::unsent(NodeErrorKind::DeadlineExceeded, None).into_node_error(node);
        let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        for node in &detaching.nodes_with_dropped_work {
            self.errors.push(if is_late { late(node) } else { node.unsent_error() });
        }
    }
}
