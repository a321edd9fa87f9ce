//! A *talk* is a streaming call that echoes the values that the caller sends in one-way calls. All talks with
//! a node share one connection. They stand in for the bidirectional streams of other frameworks.

mod node;

use std::future::pending;
use std::time::Duration;

use gorums_core::{Code, Configuration, Node, NodeError, NodeErrorKind, Replies};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use self::node::*;
use super::{OnConfiguration, OnNode, eventually, within};

/// The caller's end of a talk.
pub struct Talk {
    node: Node,
    number: u64,
    replies: Replies<Line>,
}

impl Talk {
    /// Starts a talk with the configuration's only node, and waits for the greeting. If the node is down,
    /// waits for it to come up.
    pub async fn open(configuration: &Configuration, number: u64) -> Self {
        Self::open_for(configuration, number, None).await
    }

    /// Starts a talk with the given timeout, or without a deadline if `timeout` is `None`.
    pub async fn open_for(configuration: &Configuration, number: u64, timeout: Option<Duration>) -> Self {
        let call = configuration.streaming_call(&OPEN, line(number, 0)).wait_for_ready(true);
        let call = match timeout {
            Some(timeout) => call.timeout(timeout),
            None => call.no_timeout(),
        };

        let node = configuration.nodes()[0].clone();
        let mut opened = Self { node, number, replies: call.send() };
        opened.hear(GREETING).await.unwrap();
        opened
    }

    /// Receives the next reply, and asserts that it belongs to this talk and contains `value`.
    pub async fn hear(&mut self, value: u64) -> Result<(), NodeError> {
        let reply = within("a reply", self.replies.next()).await.expect("the talk ended early");
        let echoed = reply.result?;

        assert_eq!(echoed.talk, self.number, "the reply belongs to another talk");
        assert_eq!(echoed.value, value, "the reply has the wrong value");
        Ok(())
    }

    pub fn say(&self, value: u64) -> Result<(), NodeError> {
        self.node.unicast(&SAY, line(self.number, value)).send()
    }

    pub async fn try_echo(&mut self, value: u64) -> Result<(), NodeError> {
        self.say(value)?;
        self.hear(value).await
    }

    pub async fn echo(&mut self, value: u64) {
        self.try_echo(value).await.unwrap();
    }

    /// Ends the talk cleanly, and asserts that no more replies arrive.
    pub async fn hang_up(mut self) {
        self.say(BYE).unwrap();
        let rest = within("the end of a talk", self.replies.next()).await;
        assert!(rest.is_none(), "unexpected reply after the end: {rest:?}");
    }

    /// Waits for an error, and asserts that no reply follows it.
    pub async fn error(mut self) -> NodeError {
        let error = loop {
            let reply = within("the talk's error", self.replies.next()).await;
            if let Err(error) = reply.expect("the talk ended without an error").result {
                break error;
            }
        };

        let rest = within("the end of a talk", self.replies.next()).await;
        assert!(rest.is_none(), "unexpected reply after the error: {rest:?}");
        error
    }

    /// Waits until the talk ends because its connection broke.
    pub async fn lost(self) {
        let error = self.error().await;
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
        assert!(error.is_ambiguous(), "{error}");
    }
}

/// Returns whether `error` reports an expired deadline. The node may report the deadline before the caller's
/// own timer fires.
pub fn is_late(error: &NodeError) -> bool {
    match error.kind() {
        NodeErrorKind::Status(status) => status.code() == Code::DeadlineExceeded,
        other => matches!(other, NodeErrorKind::DeadlineExceeded),
    }
}

/// A group of talks that echo continuously, each in its own task.
pub struct Busy {
    /// Each task returns the error that ended its talk, or `None` if it was cancelled.
    pub tasks: JoinSet<Option<NodeError>>,
    pub cancels: Vec<CancellationToken>,
}

impl Busy {
    /// Starts the given number of talks, and waits until each has completed a few echoes.
    pub async fn start(configuration: &Configuration, talks: u64) -> Self {
        let mut busy = Self { tasks: JoinSet::new(), cancels: Vec::new() };
        let echoes = watch::Sender::new(vec![0_u64; talks as usize]);

        for number in 0..talks {
            let talk = Talk::open(configuration, number).await;
            let cancel = CancellationToken::new();
            let echoes = echoes.clone();
            let count = move || echoes.send_modify(|echoes| echoes[number as usize] += 1);
            busy.tasks.spawn(cancel.clone().run_until_cancelled_owned(echo_until_error(talk, count)));
            busy.cancels.push(cancel);
        }

        let all_busy = |echoes: &Vec<u64>| echoes.iter().all(|&echoes| echoes >= 3);
        within("traffic", echoes.subscribe().wait_for(all_busy)).await.unwrap();
        busy
    }

    /// Waits until every talk has ended.
    pub async fn ends(self) -> Vec<Option<NodeError>> {
        within("the end of all talks", self.tasks.join_all()).await
    }
}

/// Echoes values until the talk fails, and returns the error.
async fn echo_until_error(mut talk: Talk, count: impl Fn()) -> NodeError {
    for value in 0.. {
        if talk.say(value).is_err() {
            return talk.error().await;
        }
        if let Err(error) = talk.hear(value).await {
            return error;
        }
        count();
    }
    pending().await
}

/// Waits until no talk handler is running on `node`.
pub async fn wait_until_no_talks(node: &Talks) {
    eventually("the end of all talks at the node", || node.open() == 0).await;
}
