//! Models of what tasks share, in which loom explores every interleaving up to a number of preemptions.
//!
//! A wake-up that is lost shows as a deadlock.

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

/// Explores every interleaving with up to three preemptions: more have not been found to show more.
fn explore(model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(model);
}

/// A client of one node that nothing drives: the model does.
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

    /// Runs a task of the same client on another thread.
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

    /// Registers a call and offers its request.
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

    fn sent(&self, id: MessageId, epoch: Epoch) -> bool {
        self.pool().pending().mark_sent(id, self.channel().ordinal(), epoch)
    }

    /// Fails the requests that were sent on a stream, as its driver does when the stream breaks.
    fn lose(&self, stream: Epoch) {
        let (pending, lost) = (self.pool().pending(), Fault::sent(NodeErrorKind::ConnectionLost, None));
        pending.fail_sent(&pending.all_calls(), self.channel().ordinal(), stream, &lost);
    }

    /// What a caller does: waits until there is something to take.
    fn reply(&self, id: MessageId) -> Option<RawReply> {
        block_on(poll_fn(|cx| self.pool().pending().poll_reply(id, cx.waker())))
    }

    /// What a driver does: takes the next request, or waits for one; `None` once the channel is closed.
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

    /// What a driver does at its end.
    fn end(&self) {
        self.channel().close();
        let failed = self.channel().with_queue(Queue::clear);
        self.channel().fail_unsent(failed, &NodeErrorKind::Closed, None);
    }

    /// What a caller does that fails. Returns whether the request was sent, as far as the caller knows.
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

/// I1: a reply and a lost connection at once: the call ends once, and its caller is woken.
#[test]
fn a_call_ends_once_and_its_caller_hears_of_it() {
    explore(|| {
        let client = Client::new();
        let id = client.register();
        assert!(client.sent(id, FIRST_STREAM));
        let reader = client.spawn(move |client| client.deliver(id));
        let detaching = client.spawn(|client| client.lose(FIRST_STREAM));
        let reply = client.reply(id).unwrap();
        let delivered = reader.join().unwrap();
        detaching.join().unwrap();
        assert_eq!(reply.result.is_ok(), delivered);
        assert!(client.reply(id).is_none());
        client.give_up(id);
        assert_eq!(client.pool().pending().calls_in_flight(), 0);
    });
}

/// I6: at its end a call has taken every reply that was not refused as late: none is lost between two looks.
#[test]
fn a_reply_is_taken_or_late() {
    explore(|| {
        let client = Client::new();
        let id = client.register();
        assert!(client.sent(id, FIRST_STREAM));
        let reader = client.spawn(move |client| client.deliver(id));
        let polled = client.pool().pending().poll_reply(id, Waker::noop());
        let looked = usize::from(matches!(polled, Poll::Ready(Some(_))));
        let last = |entry: &mut Entry| (entry.progress(Target::at(0)), entry.take_replies().len());
        let (progress, left) = client.pool().pending().end(id, last).unwrap();
        let (settled, taken) = (progress == Progress::Replied, looked + left);
        let delivered = reader.join().unwrap();
        assert_eq!((taken, settled), (usize::from(delivered), delivered));
    });
}

/// G4, I3: a reply to a call that is given up at that moment never reaches the call that gets its slot.
#[test]
fn a_late_reply_never_reaches_the_successor() {
    explore(|| {
        let client = Client::new();
        let old = client.register();
        assert!(client.sent(old, FIRST_STREAM));
        let reader = client.spawn(move |client| client.deliver(old));
        client.give_up(old);
        let new = client.register();
        assert!(client.sent(new, FIRST_STREAM));
        reader.join().unwrap();
        let open = client.pool().pending().awaits_answer(new, client.channel().ordinal());
        assert!(open, "the reply to {old} has ended {new}");
        client.give_up(new);
        assert_eq!(client.pool().pending().calls_in_flight(), 0);
    });
}

/// I3: what ends with a stream is what was sent on it, whatever calls come and go meanwhile.
#[test]
fn detaching_a_stream_leaves_the_next_one_alone() {
    explore(|| {
        let client = Client::new();
        let old = client.register();
        assert!(client.sent(old, FIRST_STREAM));
        let driver = client.spawn(|client| {
            client.lose(FIRST_STREAM);
            let next = client.take().unwrap();
            client.sent(next.id, SECOND_STREAM);
            client.lose(FIRST_STREAM);
        });
        client.give_up(old);
        let new = client.start();
        driver.join().unwrap();
        let progress = client.pool().pending().with_entry(new, |entry| entry.progress(Target::at(0)));
        assert_eq!(progress, Some(Progress::Sent(SECOND_STREAM)));
        client.give_up(new);
    });
}

/// G5: every request that callers queue reaches the driver, whenever that goes to sleep.
#[test]
fn the_driver_hears_of_every_request() {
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

/// G4, G6: a request that is given up was sent, and its caller knows, or it is never sent; and it is counted once.
#[test]
fn a_request_is_sent_or_withdrawn() {
    explore(|| {
        let client = Client::new();
        let id = client.start();
        let caller = client.spawn(move |client| client.give_up(id));
        let taken = client.channel().with_queue(Queue::pop);
        let sent = taken.and_then(|request| client.channel().mark_sent(&request, FIRST_STREAM));
        assert_eq!(caller.join().unwrap(), sent.is_some());
        let counts = client.channel().stats().queue;
        assert_eq!((counts.sent, counts.failed), if sent.is_some() { (1, 0) } else { (0, 1) });
        client.check_counts();
        assert_eq!(client.pool().pending().calls_in_flight(), 0);
    });
}

/// G3, I7: a call that starts while its node is closed ends, and nothing stays in the queue.
#[test]
fn a_call_ends_although_its_node_closes() {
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

/// G6: a call that leaves a request behind at a full queue hears when there is room for it.
#[test]
fn who_waits_for_room_hears_of_it() {
    explore(|| {
        let client = Client::new();
        client.channel().with_queue(|queue| *queue = Queue::new(1));
        let started = Instant::now();
        let unsent =
            |id| UnsentRequest { id, place: None, awaits: Awaits::NoLonger, call_needs_node: true, started };
        let (first, second) = (client.start(), client.start());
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

/// A part of a task that is woken is polled, whatever the others do.
#[test]
fn every_part_that_is_woken_is_polled() {
    explore(|| {
        let parts = Arc::new(Parts::<2>::new());
        let woken = Arc::new([(); 2].map(|()| AtomicUsize::new(0)));
        let wakers = [0, 1].map(|part| {
            let (parts, woken) = (parts.clone(), woken.clone());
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
