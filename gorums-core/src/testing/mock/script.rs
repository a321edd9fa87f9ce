//! The scripted answers and recorded requests behind every kind of mock method.

use std::collections::VecDeque;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use tokio::sync::{oneshot, watch};
use tonic::Status;

use crate::probe::show::DebugRequests;
use crate::server::handler::context::ServerContext;
use crate::testing::mock::journal::{Journal, Recorded};
use crate::util::sync::Mutex;

/// The answers that a test has set for a mock method, and the requests that the method has received.
pub(super) struct Script<Req, Out> {
    pub(super) method: &'static str,
    /// The method name and node id, for panic messages.
    pub(super) name: String,
    pub(super) journal: Journal,
    print: DebugRequests<Req>,
    state: Mutex<State<Req, Out>>,
    /// The number of requests received, excluding those whose closure is still running.
    received: watch::Sender<usize>,
}

struct State<Req, Out> {
    requests: Vec<Req>,
    /// One-time answers for the next requests, in order.
    planned: VecDeque<Planned<Req, Out>>,
    /// The default answer, used once `planned` is empty.
    standing: Arc<Standing<Req, Out>>,
}

enum Planned<Req, Out> {
    Given(Out),
    Held(oneshot::Sender<Req>, oneshot::Receiver<Out>),
}

enum Standing<Req, Out> {
    Unset,
    Hangs,
    /// The closure has its own lock, because it is test code that may inspect the script.
    Answers(Mutex<Answers<Req, Out>>),
}

type Answers<Req, Out> = Box<dyn FnMut(Req) -> Out + Send>;

impl<Req, Out> Script<Req, Out>
where
    Req: Send + 'static,
    Out: Send + 'static,
{
    /// Creates a script with no answers.
    pub(super) fn new(method: &'static str, print: DebugRequests<Req>) -> Arc<Self> {
        let (node, journal) = Journal::for_new_method();
        let name = node.map_or_else(|| method.to_owned(), |node| format!("{method} at node {node}"));
        let state =
            State { requests: Vec::new(), planned: VecDeque::new(), standing: Arc::new(Standing::Unset) };
        let script = Arc::new(Self {
            method,
            name,
            journal,
            print,
            state: Mutex::new(state),
            received: watch::Sender::new(0),
        });

        let recorded: Arc<dyn Recorded> = script.clone();
        script.journal.add(Arc::downgrade(&recorded));
        script
    }
}

/// The maximum number of requests per method to show in a summary.
const MAX_SHOWN: usize = 3;

impl<Req: Send, Out: Send> Recorded for Script<Req, Out> {
    fn summary(&self) -> Option<String> {
        let requests = &self.state.lock().requests;
        let last = &requests[requests.len().saturating_sub(MAX_SHOWN)..];
        let separator = if requests.len() > MAX_SHOWN { ", most recently" } else { ":" };
        (!last.is_empty())
            .then(|| format!("- {} got {}{separator} {}", self.name, requests.len(), (self.print)(last)))
    }
}

impl<Req, Out> Script<Req, Out> {
    pub(super) fn answers(&self, answers: impl FnMut(Req) -> Out + Send + 'static) {
        self.state.lock().standing = Arc::new(Standing::Answers(Mutex::new(Box::new(answers))));
    }

    pub(super) fn hangs(&self) {
        self.state.lock().standing = Arc::new(Standing::Hangs);
    }

    pub(super) fn in_turn(&self, answers: impl IntoIterator<Item = Out>) {
        // Collect the answers before taking the lock, because the iterator runs test code.
        let answers: Vec<_> = answers.into_iter().map(Planned::Given).collect();
        self.state.lock().planned.extend(answers);
    }

    /// Lets the test answer the next request. Returns a receiver for the request and a sender for its answer.
    pub(super) fn hold(&self) -> (oneshot::Receiver<Req>, oneshot::Sender<Out>) {
        let (request_tx, request_rx) = oneshot::channel();
        let (answer_tx, answer_rx) = oneshot::channel();
        self.state.lock().planned.push_back(Planned::Held(request_tx, answer_rx));
        (request_rx, answer_tx)
    }

    pub(super) fn calls(&self) -> usize {
        self.state.lock().requests.len()
    }

    pub(super) fn requests(&self) -> Vec<Req>
    where
        Req: Clone,
    {
        self.state.lock().requests.clone()
    }

    /// Waits until `calls` requests have arrived. Panics on timeout.
    pub(super) async fn received(&self, calls: usize) {
        let what = format!("{calls} requests to {}", self.name);
        let mut received = self.received.subscribe();
        // Waiting cannot fail, because `self` keeps the sender alive.
        let _ = self.journal.wait_for(&what, received.wait_for(|count| *count >= calls)).await;
    }

    /// Records a request and returns its scripted answer. Fails if the test has not set an answer, or has
    /// dropped the held request.
    ///
    /// A request that is held or hangs releases its turn, so the sender's next request can start.
    pub(super) async fn answer(&self, context: &ServerContext, request: Req) -> Result<Out, Status>
    where
        Req: Clone,
    {
        let (planned, standing) = {
            let request = request.clone();
            let mut state = self.state.lock();
            state.requests.push(request);
            (state.planned.pop_front(), state.standing.clone())
        };

        if planned.is_some() || !matches!(*standing, Standing::Answers(_)) {
            increment(&self.received);
        }

        match (planned, &*standing) {
            (Some(Planned::Given(answer)), _) => Ok(answer),
            (Some(Planned::Held(request_tx, answer_rx)), _) => {
                context.release();
                // Ignore the error, because the test may have dropped its receiver.
                let _ = request_tx.send(request);
                answer_rx.await.map_err(|_| dropped())
            }
            (None, Standing::Unset) => {
                Err(Status::unimplemented(format!("the mock of {} has no response configured", self.method)))
            }
            (None, Standing::Hangs) => {
                context.release();
                pending().await
            }
            (None, Standing::Answers(answers)) => {
                let answer = catch_unwind(AssertUnwindSafe(|| (answers.lock())(request)));
                let answer = answer.inspect_err(|panic| self.journal.record_panic(&self.name, &**panic));
                // Count the request only after the closure has run. Otherwise, a test that waits for the
                // request could end before the closure's assertions fail.
                increment(&self.received);
                Ok(answer.unwrap_or_else(|panic| resume_unwind(panic)))
            }
        }
    }
}

/// Increments the request count. This is a free function so that it is not compiled once per mocked method.
fn increment(received: &watch::Sender<usize>) {
    received.send_modify(|received| *received += 1);
}

pub(super) fn dropped() -> Status {
    Status::cancelled("the test dropped the handle that was holding this call")
}

/// Implements the request inspection methods, `Clone` and `Debug` for a mock type.
macro_rules! recorded {
    ($mock:ident<$($param:ident),+>) => {
        impl<$($param),+> $mock<$($param),+> {
            /// The number of requests received.
            pub fn calls(&self) -> usize {
                self.script.calls()
            }

            /// The requests received, in order.
            pub fn requests(&self) -> Vec<Req>
            where
                Req: Clone,
            {
                self.script.requests()
            }

            /// Waits until a total of `calls` requests have arrived and the test's closures have run for
            /// them. A one-way method sends no reply, so use this to confirm delivery.
            ///
            /// # Panics
            ///
            /// Panics if they do not arrive within a minute. The message lists the requests that did arrive,
            /// by method and node.
            ///
            /// # Cancel safety
            ///
            /// You can drop the future and call this again.
            pub async fn received(&self, calls: usize) {
                self.script.received(calls).await;
            }
        }

        impl<$($param),+> Clone for $mock<$($param),+> {
            fn clone(&self) -> Self {
                Self { method: self.method, script: self.script.clone() }
            }
        }

        impl_debug! { $mock<$($param),+>, |mock| method = mock.script.method, calls = mock.calls() }
    };
}
pub(super) use recorded;
