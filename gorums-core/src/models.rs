//! Loom models of the state shared between tasks. Loom explores every interleaving, up to a bounded number of
//! preemptions.
//!
//! A lost wake-up shows up as a deadlock.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use loom::future::block_on;
use loom::thread::{self, JoinHandle};
use tokio::time::Instant;

use crate::Configuration;
use crate::backlog::Detach;
use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind};
use crate::id::MessageId;
use crate::link::calls::entry::{Entry, Incoming, Mode, Progress, RawReply};
use crate::link::channel::Channel;
use crate::link::ids::{Epoch, Target};
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::link::pool::Pool;
use crate::link::queue::{Awaits, Body, Outgoing, Queue, UnsentRequest};
use crate::util::parts::{Part, Parts};
use crate::util::sync::{AtomicUsize, Ordering::SeqCst};

/// Explores every interleaving with up to three preemptions. Higher bounds have not found any additional
/// bugs.
fn explore(model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(model);
}

/// A client with a single node and no driver task. Each model plays the driver's role itself.
#[derive(Clone)]
struct Client {
    configuration: Configuration,
}

const FIRST_STREAM: Epoch = Epoch(1);
const SECOND_STREAM: Epoch = Epoch(2);

impl Client {
    fn new() -> Self {
        Self { configuration: Node::detached(1) }
    }

    fn channel(&self) -> &Arc<Channel> {
        self.configuration.nodes()[0].channel()
    }

    fn pool(&self) -> &Arc<Pool> {
        self.configuration.pool()
    }

    /// Runs `task` on another thread with a clone of this client.
    fn spawn<T: Send + 'static>(&self, task: impl FnOnce(&Self) -> T + Send + 'static) -> JoinHandle<T> {
        let client = self.clone();
        thread::spawn(move || task(&client))
    }

    fn register(&self) -> MessageId {
        let targets = Targets::Many(self.configuration.members().clone());
        self.pool()
            .pending()
            .register(|entry| entry.begin(targets.roster(), Mode::Each, Instant::now()))
            .unwrap()
    }

    /// Registers a call and queues its request.
    fn start(&self) -> MessageId {
        let id = self.register();
        if let Err(fault) = self.channel().offer(&mut request(id), Instant::now()) {
            self.pool().pending().fail(id, self.channel().ordinal(), fault);
        }
        id
    }

    fn deliver(&self, id: MessageId) -> bool {
        let reply = Incoming::Reply(Payload::default());
        self.pool().pending().deliver(id, self.channel().ordinal(), || reply, Instant::now()).is_ok()
    }

    fn mark_sent(&self, id: MessageId, epoch: Epoch) -> bool {
        self.pool().pending().mark_sent(id, self.channel().ordinal(), epoch)
    }

    /// Fails the requests that were sent on a stream, as its driver does when the stream breaks.
    fn lose_stream(&self, stream: Epoch) {
        let pending = self.pool().pending();
        let lost = Fault::sent(NodeErrorKind::ConnectionLost, None);
        pending.fail_sent(&pending.all_calls(), self.channel().ordinal(), stream, &lost);
    }

    /// Waits for the call's next reply, as a caller would.
    fn reply(&self, id: MessageId) -> Option<RawReply> {
        block_on(poll_fn(|cx| self.pool().pending().poll_reply(id, cx.waker())))
    }

    /// Waits for the next queued request, as a driver would. Returns `None` once the channel is closed.
    fn take(&self) -> Option<Outgoing> {
        block_on(poll_fn(|cx| {
            self.channel().with_queue(|queue| match queue.pop() {
                Some(request) => Poll::Ready(Some(request)),
                None if queue.is_closed() => Poll::Ready(None),
                None => {
                    queue.park(cx.waker());
                    Poll::Pending
                }
            })
        }))
    }

    /// Closes the channel and fails its unsent requests, as a driver does when it shuts down.
    fn end(&self) {
        self.channel().close();
        let failed = self.channel().with_queue(Queue::clear);
        self.channel().fail_unsent(failed, &NodeErrorKind::Closed, None);
    }

    /// Abandons a call, as its caller does on failure. Returns whether the caller considers the request sent.
    fn give_up(&self, id: MessageId) -> bool {
        let is_withdrawn = self.channel().withdraw(id, None);
        let sent = |entry: &mut Entry| matches!(entry.progress(Target::at(0)), Progress::Sent(_));
        let sent = self.pool().pending().end(id, sent).unwrap_or(false);
        assert!(!sent || !is_withdrawn);
        sent
    }

    fn check_counts(&self) {
        let counts = self.channel().stats().queue;
        assert_eq!(counts.offered, counts.sent + counts.dropped + counts.failed + counts.queued);
    }
}

fn request(id: MessageId) -> Outgoing {
    Outgoing::new(id, Body::Shared(Bytes::from_static(b"request")), Awaits::Reply)
}

/// I1: when a reply races with a lost connection, the call ends exactly once and its caller is woken.
#[test]
fn call_ends_once_when_reply_races_with_lost_connection() {
    explore(|| {
        let client = Client::new();
        let id = client.register();
        assert!(client.mark_sent(id, FIRST_STREAM));

        let reader = client.spawn(move |client| client.deliver(id));
        let driver = client.spawn(|client| client.lose_stream(FIRST_STREAM));
        let reply = client.reply(id).unwrap();
        let delivered = reader.join().unwrap();
        driver.join().unwrap();

        assert_eq!(reply.result.is_ok(), delivered);
        assert!(client.reply(id).is_none());

        client.give_up(id);
        assert_eq!(client.pool().pending().calls_in_flight(), 0);
    });
}

/// I6: every reply is either taken by the call or rejected as late. No reply is lost between the last poll
/// and the end of the call.
#[test]
fn reply_is_either_taken_or_rejected_as_late() {
    explore(|| {
        let client = Client::new();
        let id = client.register();
        assert!(client.mark_sent(id, FIRST_STREAM));

        let reader = client.spawn(move |client| client.deliver(id));
        let polled = client.pool().pending().poll_reply(id, Waker::noop());
        let taken_by_poll = usize::from(matches!(polled, Poll::Ready(Some(_))));
        let final_state = |entry: &mut Entry| (entry.progress(Target::at(0)), entry.take_replies().len());
        let (progress, taken_at_end) = client.pool().pending().end(id, final_state).unwrap();
        let delivered = reader.join().unwrap();

        assert_eq!(taken_by_poll + taken_at_end, usize::from(delivered));
        assert_eq!(progress == Progress::Replied, delivered);
    });
}

/// G4, I3: a reply that arrives while its call is being abandoned never reaches the next call in the same
/// slot.
#[test]
fn late_reply_never_reaches_call_that_reuses_slot() {
    explore(|| {
        let client = Client::new();
        let old = client.register();
        assert!(client.mark_sent(old, FIRST_STREAM));

        let reader = client.spawn(move |client| client.deliver(old));
        client.give_up(old);
        let new = client.register();
        assert!(client.mark_sent(new, FIRST_STREAM));
        reader.join().unwrap();

        let is_waiting = client.pool().pending().awaits_answer(new, client.channel().ordinal());
        assert!(is_waiting, "the reply to call {old} completed call {new}");

        client.give_up(new);
        assert_eq!(client.pool().pending().calls_in_flight(), 0);
    });
}

/// I3: a lost stream fails only the requests that were sent on it, even if calls start and end concurrently.
#[test]
fn losing_stream_does_not_affect_next_stream() {
    explore(|| {
        let client = Client::new();
        let old = client.register();
        assert!(client.mark_sent(old, FIRST_STREAM));

        let driver = client.spawn(|client| {
            client.lose_stream(FIRST_STREAM);
            let next = client.take().unwrap();
            client.mark_sent(next.id, SECOND_STREAM);
            client.lose_stream(FIRST_STREAM);
        });
        client.give_up(old);
        let new = client.start();
        driver.join().unwrap();

        let progress = client.pool().pending().with_entry(new, |entry| entry.progress(Target::at(0)));
        assert_eq!(progress, Some(Progress::Sent(SECOND_STREAM)));
        client.give_up(new);
    });
}

/// G5: every queued request reaches the driver, no matter when the driver goes to sleep.
#[test]
fn driver_receives_every_queued_request() {
    explore(|| {
        let client = Client::new();

        let callers = [(); 2].map(|()| client.spawn(Client::start));
        let mut taken = [(); 2].map(|()| client.take().unwrap().id);
        let mut started = callers.map(|caller| caller.join().unwrap());

        taken.sort_by_key(|id| id.to_wire());
        started.sort_by_key(|id| id.to_wire());
        assert_eq!(taken, started);
        client.check_counts();
    });
}

/// G4, G6: an abandoned request is either sent, in which case its caller knows, or never sent. It is counted
/// exactly once.
#[test]
fn abandoned_request_is_either_sent_or_withdrawn() {
    explore(|| {
        let client = Client::new();
        let id = client.start();

        let caller = client.spawn(move |client| client.give_up(id));
        let taken = client.channel().with_queue(Queue::pop);
        let sent = taken.and_then(|request| client.channel().mark_sent(&request, FIRST_STREAM));

        assert_eq!(caller.join().unwrap(), sent.is_some());
        let counts = client.channel().stats().queue;
        assert_eq!(counts.sent, u64::from(sent.is_some()));
        assert_eq!(counts.failed, u64::from(sent.is_none()));
        client.check_counts();
        assert_eq!(client.pool().pending().calls_in_flight(), 0);
    });
}

/// G3, I7: a call that starts while its node is closing still ends, and leaves nothing in the queue.
#[test]
fn call_fails_when_node_closes_concurrently() {
    explore(|| {
        let client = Client::new();

        let driver = client.spawn(Client::end);
        let id = client.start();
        let reply = client.reply(id).unwrap();

        assert!(matches!(reply.result.as_ref().unwrap_err().kind, NodeErrorKind::Closed));
        driver.join().unwrap();
        assert_eq!(client.channel().stats().queue.queued, 0);
        client.check_counts();
    });
}

/// G6: if a full queue blocks a call from detaching its request, the call is woken once there is room.
#[test]
fn blocked_call_is_woken_when_queue_has_room() {
    explore(|| {
        let client = Client::new();
        client.channel().with_queue(|queue| *queue = Queue::new(1));
        let started = Instant::now();
        let unsent =
            |id| UnsentRequest { id, place: None, awaits: Awaits::NoLonger, call_needs_node: true, started };

        // The first request fills the backlog.
        let first = client.start();
        let second = client.start();
        assert_eq!(client.channel().detach(unsent(first), Waker::noop()), Detach::Accepted);

        let driver = client.spawn(move |client| {
            assert_eq!(client.take().unwrap().id, first);
            let admitted = client.channel().with_queue(Queue::unblock_calls);
            crate::link::queue::wake_all(&admitted);
        });
        block_on(poll_fn(|cx| match client.channel().detach(unsent(second), cx.waker()) {
            Detach::Blocked => Poll::Pending,
            outcome => Poll::Ready(assert_eq!(outcome, Detach::Accepted)),
        }));
        driver.join().unwrap();
    });
}

/// When a task consists of several `Parts`, each part that is woken gets polled, even if other parts are
/// woken concurrently.
#[test]
fn task_polls_every_part_that_is_woken_concurrently() {
    explore(|| {
        let parts = Arc::new(Parts::<2>::new());
        let woken = Arc::new([(); 2].map(|()| AtomicUsize::new(0)));

        let wakers = [0, 1].map(|part| {
            let parts = parts.clone();
            let woken = woken.clone();
            thread::spawn(move || {
                woken[part].store(1, SeqCst);
                parts.wake(part);
            })
        });

        let mut seen = [false; 2];
        block_on(poll_fn(|cx| {
            parts.poll(cx, |part, _| {
                seen[part] |= woken[part].load(SeqCst) == 1;
                if seen == [true; 2] { Part::Ready(()) } else { Part::Waits }
            })
        }));
        wakers.into_iter().for_each(|waker| waker.join().unwrap());
    });
}
