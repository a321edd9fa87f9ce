//! The messages that are being written: they were taken out of the queue together, in as few pieces as possible.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use tokio::time::Instant;

use crate::link::channel::Channel;
use crate::link::queue::{Body, LARGE, Outgoing, wake_all};
use crate::link::stream::resend::{self, Resend};
use crate::wire;

/// How many more digits the timeout of a request may have when it is written than when it was queued.
pub(crate) const RESTAMP_GROWTH: usize = 7;

/// The messages that were taken out of the queue of a channel and are not written yet.
///
/// Most of a batch is one piece: the same buffer into which callers copied their requests.
pub(crate) struct Batch {
    /// The number of the connection.
    epoch: u32,
    pieces: VecDeque<Bytes>,
    /// Empty between calls; kept to reuse its memory.
    taken: VecDeque<Outgoing>,
    resend: Resend,
}

impl Batch {
    pub(crate) fn new(epoch: u32) -> Self {
        Self { epoch, pieces: VecDeque::new(), taken: VecDeque::new(), resend: Resend::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    /// The next bytes, at most `room` of them.
    pub(crate) fn next(&mut self, room: usize) -> Option<Bytes> {
        let piece = self.pieces.front_mut()?;
        if piece.len() > room {
            return Some(piece.split_to(room));
        }
        self.pieces.pop_front()
    }

    /// Adds replies and control messages.
    pub(crate) fn push(&mut self, messages: BytesMut) {
        self.pieces.push_back(messages.freeze());
    }

    /// Adds a portion of an upload.
    pub(crate) fn extend(&mut self, pieces: Vec<Bytes>) {
        self.pieces.extend(pieces);
    }

    /// Takes up to `room` bytes of requests out of the queue, and at least one request. Those whose deadline has passed or
    /// whose call has failed are left out.
    pub(crate) fn fill(&mut self, channel: &Channel, room: usize) {
        let now = Instant::now();
        let (is_stale, mut copied, admitted) = channel.with_queue(|queue| {
            (queue.has_stale_timeouts(now), queue.take(room, &mut self.taken, || now), queue.admit())
        });
        if is_stale {
            self.add_restamped(channel, &mut copied, now);
        } else if !self.taken.is_empty() {
            self.add(channel, &mut copied);
        }
        wake_all(&admitted);
    }

    fn add(&mut self, channel: &Channel, copied: &mut BytesMut) {
        let mut piece = Piece::default();
        let mut taken = std::mem::take(&mut self.taken);
        for request in &taken {
            let Some(awaited) = channel.mark_sent(request, self.epoch) else {
                self.end(&mut piece, copied, channel);
                copied.advance(request.copied_len());
                continue;
            };
            let resent = awaited && resend::is_repeatable(request);
            if !piece.takes(request) {
                self.end(&mut piece, copied, channel);
            }
            piece.add(request, resent);
        }
        taken.clear();
        self.taken = taken;
        self.end(&mut piece, copied, channel);
    }

    /// The same as [`add`](Self::add), with the time that is left `now` in each message.
    #[cold]
    fn add_restamped(&mut self, channel: &Channel, copied: &mut BytesMut, now: Instant) {
        let mut joined = BytesMut::new();
        for request in self.taken.drain(..) {
            let message = match &request.body {
                Body::Shared(message) => message.clone(),
                _ => copied.split_to(request.copied_len()).freeze(),
            };
            let Some(awaited) = channel.mark_sent(&request, self.epoch) else { continue };
            // A new timeout must not take a message over its limit.
            let has_room = message.len() + RESTAMP_GROWTH
                <= wire::PREFIX.saturating_add(channel.pool().options().transport.max_message_size);
            let head = request
                .deadline
                .filter(|_| has_room)
                .and_then(|deadline| wire::restamp(&message, deadline - now, &mut joined));
            let rest = message.slice(head.unwrap_or(0)..);
            if message.len() < LARGE {
                joined.extend_from_slice(&rest);
            } else {
                self.pieces
                    .extend([joined.split().freeze(), rest].into_iter().filter(|piece| !piece.is_empty()));
            }
            if awaited && resend::is_repeatable(&request) {
                let mut request = Outgoing { body: Body::Shared(message), ..request };
                request.detach();
                let len = request.len();
                self.resend.remember(std::iter::once(request), len, channel);
            }
        }
        if !joined.is_empty() {
            self.push(joined);
        }
    }

    /// Ends a piece, and adds it to those that are to be written.
    fn end(&mut self, piece: &mut Piece, copied: &mut BytesMut, channel: &Channel) {
        let Piece { kind, resent } = std::mem::take(piece);
        let bytes = match kind {
            Kind::Copied(0) => return,
            Kind::Copied(len) => copied.split_to(len).freeze(),
            Kind::Joined(bytes) => bytes.freeze(),
            Kind::Whole(message) => message,
        };
        if !resent.is_empty() {
            let requests = resent.into_iter().map(|(request, range)| {
                let body = Body::Shared(bytes.slice(range));
                Outgoing { body, ..request }
            });
            self.resend.remember(requests, bytes.len(), channel);
        }
        self.pieces.push_back(bytes);
    }

    /// The idempotent requests that were sent and not yet answered, in the order in which they were sent.
    pub(crate) fn take_unanswered(&mut self) -> Vec<Outgoing> {
        std::mem::take(&mut self.resend).into_requests()
    }
}

/// Requests that are written together.
#[derive(Default)]
struct Piece {
    kind: Kind,
    /// Those that are sent again if the connection breaks, and where they are.
    resent: Vec<(Outgoing, Range<usize>)>,
}

enum Kind {
    /// So many bytes that lie one behind the other.
    Copied(usize),
    /// Requests that waited each on its own.
    Joined(BytesMut),
    /// A large message.
    Whole(Bytes),
}

impl Default for Kind {
    fn default() -> Self {
        Self::Copied(0)
    }
}

impl Piece {
    /// Whether a request can be added.
    fn takes(&self, request: &Outgoing) -> bool {
        match (&self.kind, &request.body) {
            (Kind::Copied(0), _) => true,
            (Kind::Copied(_), body) => !matches!(body, Body::Shared(_)),
            (Kind::Joined(_), Body::Shared(message)) => message.len() < LARGE,
            (Kind::Joined(_) | Kind::Whole(_), _) => false,
        }
    }

    fn add(&mut self, request: &Outgoing, resent: bool) {
        let start = match &self.kind {
            Kind::Copied(len) => *len,
            Kind::Joined(bytes) => bytes.len(),
            Kind::Whole(_) => 0,
        };
        match (&mut self.kind, &request.body) {
            (Kind::Joined(bytes), Body::Shared(message)) => bytes.extend_from_slice(message),
            (kind, Body::Shared(message)) if message.len() >= LARGE => *kind = Kind::Whole(message.clone()),
            (kind, Body::Shared(message)) => *kind = Kind::Joined(BytesMut::from(&message[..])),
            (Kind::Copied(len), _) => *len += request.copied_len(),
            (Kind::Joined(_) | Kind::Whole(_), _) => {}
        }
        if resent {
            let end = start + request.len();
            self.resent.push((request.without_body(), start..end));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::link::entry::Mode;
    use crate::link::members::Targets;
    use crate::link::node::Node;
    use crate::link::queue::Awaits;

    fn request(channel: &Channel, body: Body, late: bool) -> Outgoing {
        let now = Instant::now();
        let deadline = Some(if late { now } else { now + Duration::from_secs(60) });
        Outgoing { deadline, ..Outgoing::new(channel.pool().pending().one_way_id(), body, Awaits::Nothing) }
    }

    /// Whatever the requests are kept as, what is written is one behind the other, without those that are late.
    #[test]
    fn a_batch_is_its_requests_in_order() {
        let nodes = Node::detached(1);
        let channel = nodes.nodes()[0].channel();
        let (mut expected, mut now) = (Vec::new(), Instant::now());
        for (number, len, shared) in [
            (1, 10, false),
            (2, 20, false),
            (3, 30, true),
            (4, 40, true),
            (5, LARGE, true),
            (6, 5, false),
            (7, 6, false),
            (8, 7, true),
        ] {
            let message = vec![number; len];
            let body = || {
                if shared {
                    Body::Shared(message.clone().into())
                } else {
                    Body::Short(BytesMut::from(&message[..]))
                }
            };
            for late in [false, true] {
                // Whoever is late is so when the batch is made, not yet when the request is offered.
                let mut request = request(channel, body(), late);
                assert!(channel.offer(&mut request, now - Duration::from_secs(1)).is_ok());
            }
            expected.extend(message);
            now = Instant::now();
        }
        let mut batch = Batch::new(1);
        batch.fill(channel, 1 << 20);
        assert_eq!(batch.len(), expected.len());
        let mut written = Vec::new();
        while let Some(piece) = batch.next(100_000) {
            written.extend(piece);
        }
        assert!(written == expected && batch.is_empty());
        let counts = channel.stats().queue;
        assert_eq!((counts.offered, counts.sent, counts.failed, counts.queued), (16, 8, 8, 0));
    }

    /// A call that waits for long may be sent again, but does not keep what was written with it.
    #[test]
    fn what_may_be_sent_again_keeps_little_memory() {
        let nodes = Node::detached(1);
        let (channel, pending) = (nodes.nodes()[0].channel(), nodes.pool().pending());
        let (mut batch, now) = (Batch::new(1), Instant::now());
        let mut written = Vec::new();
        for _ in 0..100 {
            let targets = Targets::Many(nodes.members().clone());
            let id = pending.register(|entry| entry.begin(targets.roster(), Mode::Each, now)).unwrap();
            let call = Outgoing::new(id, Body::Short(BytesMut::from("call")), Awaits::Reply);
            let bulk = request(channel, Body::Shared(vec![0; LARGE - 1].into()), false);
            for mut request in [Outgoing { may_resend: true, ..call }, bulk] {
                assert!(channel.offer(&mut request, now).is_ok());
            }
            batch.fill(channel, 1 << 20);
            written.extend(std::iter::from_fn(|| batch.next(usize::MAX)));
        }
        let kept = written.iter().filter(|piece| !piece.is_unique()).count();
        assert!(written.len() == 100 && kept < 10, "{kept} of {}", written.len());
        assert!(batch.take_unanswered().into_iter().all(|request| request.len() == 4));
    }

    /// A call that fails has to know which nodes do not get its request, even if it fails while a batch is made.
    #[test]
    fn the_request_of_a_failed_call_is_not_sent() {
        let nodes = Node::detached(1);
        let (channel, pending) = (nodes.nodes()[0].channel(), nodes.pool().pending());
        let now = Instant::now();
        let calls = [None, Some(false), Some(true)].map(|ended| {
            let targets = Targets::Many(nodes.members().clone());
            let id = pending.register(|entry| entry.begin(targets.roster(), Mode::Each, now)).unwrap();
            let body = Body::Short(BytesMut::from(&[u8::from(ended == Some(true)); 3][..]));
            assert!(channel.offer(&mut Outgoing::new(id, body, Awaits::Reply), now).is_ok());
            (id, ended)
        });
        let mut batch = Batch::new(1);
        let mut copied = channel.with_queue(|queue| queue.take(1 << 20, &mut batch.taken, || now));
        for (id, ended) in calls {
            if ended == Some(false) {
                assert!(!channel.withdraw(id, 0), "it is in the batch");
            }
            if ended.is_some() {
                pending.end(id, |_| {}).unwrap();
            }
        }
        batch.add(channel, &mut copied);
        assert_eq!(batch.next(100).unwrap(), [0; 3][..]);
        assert_eq!(batch.next(100).unwrap(), [1; 3][..]);
        assert!(batch.is_empty());
        let counts = channel.stats().queue;
        assert_eq!((counts.offered, counts.sent, counts.failed, counts.queued), (3, 2, 1, 0));
    }
}
