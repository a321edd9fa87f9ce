//! The service that implements talks and records the requests it receives.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{CallType, Method, Methods, Server, ServerContext, Service, Status, Updates};
use tokio::sync::{mpsc, watch};

use crate::common::{Transport, servers};

#[derive(Clone, PartialEq, prost::Message)]
pub struct Line {
    /// Identifies the talk, or the test task, that this message belongs to.
    #[prost(uint64, tag = "1")]
    pub talk: u64,
    #[prost(uint64, tag = "2")]
    pub value: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub padding: Vec<u8>,
}

pub fn line(talk: u64, value: u64) -> Line {
    Line { talk, value, padding: Vec::new() }
}

/// Starts a talk. The first reply is [`GREETING`].
pub const OPEN: Method<Line, Line> = Method::prost("test.Talk.Open", CallType::StreamingQuorumCall);
/// Sends a value for an open talk to echo.
pub const SAY: Method<Line, ()> = Method::prost("test.Talk.Say", CallType::Unicast);
/// Echoes the request, but waits first if the test has paused the node with [`State::set_gate`]. Later
/// requests wait behind it.
pub const ASK: Method<Line, Line> = Method::prost("test.Talk.Ask", CallType::QuorumCall);
/// An idempotent version of [`ASK`].
pub const ASK_IDEMPOTENT: Method<Line, Line> =
    Method::prost("test.Talk.AskAgain", CallType::QuorumCall).idempotent();
/// Replies once [`State::set_gate`] allows it, even if the call has been cancelled. Does not block later
/// requests.
pub const IGNORE_CANCEL: Method<Line, Line> = Method::prost("test.Talk.Stubborn", CallType::Rpc);
/// Adds a value to the talk's running total.
pub const ADD: Method<Line, ()> = Method::prost("test.Talk.Add", CallType::Unicast);
/// Returns the talk's running total, and resets it.
pub const TOTAL: Method<Line, Line> = Method::prost("test.Talk.Total", CallType::Rpc);
/// Streams the numbers from 1 up to the requested value, or endlessly if that value is 0.
pub const COUNT: Method<Line, Line> = Method::prost("test.Talk.Count", CallType::StreamingQuorumCall);
/// Records the request in [`State::notes`].
pub const NOTE: Method<Line, ()> = Method::prost("test.Talk.Note", CallType::Multicast);

/// The value of the first reply in every talk.
pub const GREETING: u64 = u64::MAX;
/// Ends a talk without an error.
pub const BYE: u64 = u64::MAX - 1;
/// Makes a talk or an [`IGNORE_CANCEL`] call fail.
pub const BAD: u64 = u64::MAX - 2;
/// Makes the talk's handler panic.
pub const PANIC: u64 = u64::MAX - 3;

/// How long a close or a shutdown waits for unfinished calls.
pub const DRAIN: Duration = Duration::from_millis(100);

/// A node's talk service, which also records the requests it receives.
#[derive(Clone, Default)]
pub struct Talks {
    state: Arc<State>,
}

pub struct State {
    gate: watch::Sender<bool>,
    talks: Mutex<HashMap<u64, mpsc::UnboundedSender<u64>>>,
    sums: Mutex<HashMap<u64, u64>>,
    /// The [`ASK`] and [`ASK_IDEMPOTENT`] requests, in the order in which their handlers started.
    pub asked: Mutex<Vec<Line>>,
    pub notes: Mutex<Vec<Line>>,
    /// The number of [`IGNORE_CANCEL`] handlers that have started.
    pub stubborn: AtomicU64,
    /// The number of talk handlers that were cancelled.
    pub cancelled: AtomicU64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            gate: watch::Sender::new(true),
            talks: Mutex::default(),
            sums: Mutex::default(),
            asked: Mutex::default(),
            notes: Mutex::default(),
            stubborn: AtomicU64::new(0),
            cancelled: AtomicU64::new(0),
        }
    }
}

impl std::ops::Deref for Talks {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

/// A guard that removes a talk from its node's table when the handler ends.
struct Registration<'a> {
    state: &'a State,
    talk: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.state.talks.lock().unwrap().remove(&self.talk);
    }
}

impl State {
    /// Opens or closes the gate. While it is closed, [`ASK`] and [`IGNORE_CANCEL`] handlers do not reply.
    pub fn set_gate(&self, open: bool) {
        self.gate.send_replace(open);
    }

    /// Returns the number of open talks.
    pub fn open(&self) -> usize {
        self.talks.lock().unwrap().len()
    }

    pub fn cancelled(&self) -> u64 {
        self.cancelled.load(SeqCst)
    }

    /// Returns the values of the [`ASK`] and [`ASK_IDEMPOTENT`] requests, in the order in which their
    /// handlers started.
    pub fn asked(&self) -> Vec<u64> {
        self.asked.lock().unwrap().iter().map(|line| line.value).collect()
    }

    async fn talk(&self, ctx: &ServerContext, talk: u64, updates: &mut Updates<Line>) -> Result<(), Status> {
        let (sender, mut incoming) = mpsc::unbounded_channel();
        self.talks.lock().unwrap().insert(talk, sender);
        let _registration = Registration { state: self, talk };
        ctx.release();

        let mut value = GREETING;
        loop {
            match value {
                BYE => return Ok(()),
                BAD => return Err(Status::invalid_argument("bad input")),
                PANIC => panic!("told to panic"),
                value if updates.send(line(talk, value)).await.is_err() => break,
                _ => {}
            }
            value = tokio::select! {
                biased;
                () = ctx.cancelled() => break,
                Some(value) = incoming.recv() => value,
            };
        }

        self.cancelled.fetch_add(1, SeqCst);
        if ctx.remaining() == Some(Duration::ZERO) {
            return Err(Status::deadline_exceeded("the caller waits no longer"));
        }
        Err(Status::cancelled("the caller has gone"))
    }

    async fn pass_gate(&self) {
        // This cannot fail, because the channel's sender lives as long as `self`.
        let _ = self.gate.subscribe().wait_for(|open| *open).await;
    }

    /// Records the request, and echoes it once the gate is open. The context holds the turn for as long as it
    /// lives, so no other request is handled in the meantime.
    async fn ask(&self, _ctx: &ServerContext, request: Line) -> Result<Line, Status> {
        self.asked.lock().unwrap().push(line(request.talk, request.value));
        self.pass_gate().await;
        Ok(line(request.talk, request.value))
    }

    async fn count(&self, request: Line, updates: &mut Updates<Line>) -> Result<(), Status> {
        let end = if request.value == 0 { u64::MAX } else { request.value };
        for value in 1..=end {
            updates.send(line(request.talk, value)).await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

impl Service for Talks {
    const NAME: &'static str = "test.Talk";

    fn register(self, methods: &mut Methods) {
        let state = &self.state;
        methods.streaming(&OPEN, state, |state, ctx, request, mut updates| async move {
            state.talk(&ctx, request.talk, &mut updates).await
        });
        methods.one_way(&SAY, state, |state, _, request| async move {
            if let Some(talk) = state.talks.lock().unwrap().get(&request.talk) {
                // If the talk has just ended, the value is dropped.
                let _ = talk.send(request.value);
            }
        });

        methods.two_way(&ASK, state, |state, ctx, request| async move { state.ask(&ctx, request).await });
        methods.two_way(&ASK_IDEMPOTENT, state, |state, ctx, request| async move {
            state.ask(&ctx, request).await
        });
        methods.two_way(&IGNORE_CANCEL, state, |state, ctx, request| async move {
            state.stubborn.fetch_add(1, SeqCst);
            ctx.release();
            state.pass_gate().await;
            if request.value == BAD { Err(Status::invalid_argument("bad input")) } else { Ok(request) }
        });

        methods.one_way(&ADD, state, |state, _, request| async move {
            *state.sums.lock().unwrap().entry(request.talk).or_default() += request.value;
        });
        methods.two_way(&TOTAL, state, |state, _, request| async move {
            let total = state.sums.lock().unwrap().remove(&request.talk).unwrap_or_default();
            Ok(line(request.talk, total))
        });

        methods.streaming(&COUNT, state, |state, ctx, request, mut updates| async move {
            ctx.release();
            state.count(request, &mut updates).await
        });
        methods.one_way(&NOTE, state, |state, _, request| async move {
            state.notes.lock().unwrap().push(request);
        });
    }
}

/// Starts a cluster that runs the talk service, on links that support fault injection.
pub async fn talking(transport: Transport, size: u32) -> (Cluster, Vec<Talks>) {
    let nodes: Vec<_> = (0..size).map(|_| Talks::default()).collect();
    let server = || Server::builder().drain_timeout(DRAIN);
    (transport.cluster(size, servers(server, &nodes)).await, nodes)
}
