//! Worker tasks, which run the handlers that did not finish on their first poll. A stream reuses its workers,
//! along with their handlers' memory.
//!
//! A worker runs one handler at a time, so handlers spread across cores and do not block each other, as if
//! each had its own task. The dispatcher polls a new handler with an idle worker's waker, so the worker does
//! not run until the handler can make progress.

use std::future::poll_fn;
use std::mem;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::link::handling::run_with_current_request;
use crate::link::outbox::overdue::{GiveWay, GivenWay};
use crate::peer::access::Charge;
use crate::server::handler::active::{Active, RequestSlot};
use crate::server::handler::memory::{HandlerMemory, Running};
use crate::server::overload::load::Measurement;
use crate::server::tasks::Counted;
use crate::util::sync::Mutex;

/// The maximum number of idle workers per stream. This is enough for the default `max_concurrent_requests`.
const MAX_IDLE: usize = 1024;
/// The maximum number of idle workers for a peer with limits. It is lower because idle workers' memory does
/// not count against those limits.
const MAX_IDLE_WITH_LIMITS: usize = 16;

/// A handler that did not finish on its first poll.
pub(super) struct Job {
    pub(super) handler: Running,
    pub(super) registration: Registration,
}

/// Counts a handler as running until this is dropped.
pub(super) struct Registration {
    pub(super) request: Arc<Active>,
    pub(super) measurement: Option<Measurement>,
    pub(super) charge: Option<Charge>,
    pub(super) _drain_token: Option<TaskTrackerToken>,
    pub(super) has_returned: bool,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.charge = None;
        if !self.has_returned {
            self.request.record_dropped_handler();
        }

        let session = &self.request.session;
        let info = &self.request.info;
        let attempt = session.cancellations.remove(info.id, info.turn);
        if let Some(measurement) = self.measurement.take() {
            measurement.end(self.request.code(), info.deadline, attempt);
        }
        session.handler_ends(info.call_type);
    }
}

/// Memory for a request and its handler.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) request: RequestSlot,
    pub(super) handler: HandlerMemory,
}

/// One stream's workers. Dropping this stops the idle workers immediately, and the busy ones when their
/// handlers finish.
pub(super) struct Workers {
    /// Idle workers that the dispatcher can use without taking a lock. The last one is used next.
    ready: Vec<Idle>,
    /// The list to which workers add themselves when they become idle. `None` until the first handler is
    /// handed to a worker.
    returned: Option<Arc<Returned>>,
    max_idle: usize,
}

/// Workers that have become idle since the dispatcher last collected them. `None` once the dispatcher stops
/// accepting workers.
type Returned = Mutex<Option<Vec<Idle>>>;

/// A worker without a job, and the memory left over from its last job.
struct Idle {
    worker: Arc<Worker>,
    memory: Memory,
}

/// The dispatcher's handle to a worker task.
struct Worker {
    /// The worker's next handler.
    inbox: Mutex<Inbox>,
    waker: Waker,
}

enum Inbox {
    Empty,
    /// The worker was woken before its job arrived, so it must be woken again.
    Woken,
    Job(Job),
    Closed,
}

impl Workers {
    pub(super) fn new(has_limits: bool) -> Self {
        let max_idle = if has_limits { MAX_IDLE_WITH_LIMITS } else { MAX_IDLE };
        Self { ready: Vec::new(), returned: None, max_idle }
    }

    /// Returns the waker to use when polling the next handler. Returns `None` if that handler would get a new
    /// worker, which polls it immediately.
    pub(super) fn next_waker(&self) -> Option<&Waker> {
        self.ready.last().map(|idle| &idle.worker.waker)
    }

    /// Collects the workers that have become idle, unless some are already ready. Must not be called between
    /// [`next_waker`](Self::next_waker) and [`run`](Self::run).
    pub(super) fn collect_idle(&mut self) {
        if let Some(returned) = &self.returned
            && self.ready.is_empty()
            && let Some(returned) = &mut *returned.lock()
        {
            mem::swap(&mut self.ready, returned);
        }
    }

    /// Hands a pending handler to the next worker. Returns memory for the next request.
    pub(super) fn run(&mut self, job: Job) -> Memory {
        let memory = if let Some(Idle { worker, memory }) = self.ready.pop() {
            worker.deliver(Inbox::Job(job));
            memory
        } else {
            let returned = self.returned.get_or_insert_with(|| Arc::new(Mutex::new(Some(Vec::new()))));
            let session = job.registration.request.session.clone();
            session.tasks.spawn(Counted::Worker, Box::pin(work(job, returned.clone(), self.max_idle)));
            Memory::default()
        };

        self.collect_idle();
        memory
    }

    /// Stops the idle workers now, and the busy ones when their handlers finish.
    pub(super) fn shut_down(&mut self) {
        let returned = self.returned.take().and_then(|returned| returned.lock().take());
        for idle in [mem::take(&mut self.ready), returned.unwrap_or_default()] {
            for Idle { worker, .. } in idle {
                worker.deliver(Inbox::Closed);
            }
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.shut_down();
    }
}

impl Worker {
    fn deliver(&self, content: Inbox) {
        let is_closing = matches!(content, Inbox::Closed);

        let mut inbox = self.inbox.lock();
        // If the inbox is closed, the worker task was aborted. In that case, keep the undelivered job in
        // `previous`, so that it is dropped after the lock is released.
        let previous =
            if matches!(*inbox, Inbox::Closed) { content } else { mem::replace(&mut *inbox, content) };
        drop(inbox);

        if is_closing || matches!(previous, Inbox::Woken) {
            self.waker.wake_by_ref();
        }
    }
}

/// Runs a worker task, starting with `job`.
async fn work(mut job: Job, returned: Arc<Returned>, max_idle: usize) {
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let inbox = InboxGuard(Arc::new(Worker { inbox: Mutex::new(Inbox::Empty), waker }));

    loop {
        // Locals are dropped in reverse order, so an abort drops `handler` while `registration` still counts
        // it as running.
        let Job { mut registration, mut handler } = job;

        let outbox = &registration.request.session.outbox;
        let mut given = GivenWay::default();
        let mut poll_handler = |cx: &mut Context<'_>| match outbox.must_give_way(&mut given) {
            None => run_with_current_request(&registration.request, || handler.poll(cx)).map(Break),
            Some(GiveWay::Yield) => {
                // Wake the task directly. Unlike `yield_now`, this lets another thread steal the task if a
                // handler blocks this thread.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Some(GiveWay::Sleep) => Poll::Ready(Continue(())),
        };
        while poll_fn(&mut poll_handler).await.is_continue() {
            // Boxed, so that the task does not reserve space for a timer that it rarely needs.
            Box::pin(outbox.wait_for_overdue_batch()).await;
        }

        let request = registration.request.clone();
        registration.has_returned = true;
        drop(registration);
        let mut memory = Memory { request: RequestSlot::default(), handler: HandlerMemory(Some(handler)) };
        memory.request.end(request);

        match returned.lock().as_mut().filter(|idle| idle.len() < max_idle) {
            Some(idle) => idle.push(Idle { worker: inbox.0.clone(), memory }),
            None => return,
        }
        let Some(next) = inbox.next_job().await else { return };
        job = next;
    }
}

/// The worker's end of its inbox. If the task is aborted, this drops a job that has not been taken yet.
struct InboxGuard(Arc<Worker>);

impl InboxGuard {
    /// Waits until the task has been woken and has a job. Returns `None` if the worker is shut down.
    fn next_job(&self) -> impl Future<Output = Option<Job>> {
        let mut was_woken = false;
        poll_fn(move |_| {
            if !mem::replace(&mut was_woken, true) {
                return Poll::Pending;
            }

            let mut inbox = self.0.inbox.lock();
            match mem::replace(&mut *inbox, Inbox::Empty) {
                Inbox::Job(job) => Poll::Ready(Some(job)),
                Inbox::Closed => Poll::Ready(None),
                Inbox::Empty | Inbox::Woken => {
                    *inbox = Inbox::Woken;
                    Poll::Pending
                }
            }
        })
    }
}

impl Drop for InboxGuard {
    fn drop(&mut self) {
        let leftover = mem::replace(&mut *self.0.inbox.lock(), Inbox::Closed);
        drop(leftover);
    }
}
