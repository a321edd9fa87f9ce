//! The work that a node does before it replies. All contenders run the same handler.

use std::fmt;
use std::hint::spin_loop;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{mpsc, oneshot};
use tokio::task::block_in_place;

/// How many requests may wait for the task that owns the state.
const MAILBOX: usize = 4096;
/// The duration of one commit, comparable to an fsync on a fast disk.
const COMMIT: Duration = Duration::from_millis(1);
/// The duration of one computation, comparable to verifying a few signatures.
const COMPUTATION: Duration = Duration::from_micros(200);
/// The duration of one read from a synchronous store.
const BLOCKING_READ: Duration = Duration::from_millis(1);

/// The handlers that `--handler` can select.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Handler {
    /// Replies immediately, and never awaits
    #[default]
    Echo,
    /// Awaits the task that owns the state. With gorums and the hand-written routers, this delays the
    /// client's next request
    Ordered,
    /// Awaits the task that owns the state, concurrently with other requests
    Concurrent,
    /// Waits for a 1 ms commit, which all waiting requests share
    GroupCommit,
    /// Awaits the task that owns the state, and then computes for 200 µs
    Compute,
    /// Computes for 200 µs immediately, and never awaits
    ComputeAtOnce,
    /// Blocks its thread for 1 ms in `block_in_place`, and never awaits
    Block,
    /// Makes a majority call to the nodes, which form a `System`; for gorums
    Forward,
}

impl Handler {
    /// Returns whether a client's next request may start while this handler is waiting.
    pub(crate) fn is_concurrent(self) -> bool {
        !matches!(self, Self::Echo | Self::Ordered)
    }
}

impl fmt::Display for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.pad(value.get_name()))
    }
}

/// A handle to the task that owns a node's state.
#[derive(Debug)]
pub(crate) struct StateOwner {
    handler: Handler,
    requests: mpsc::Sender<oneshot::Sender<()>>,
}

impl StateOwner {
    /// Starts the task, which runs until the handle is dropped.
    pub(crate) fn start(handler: Handler) -> Self {
        let (requests, mut mailbox) = mpsc::channel::<oneshot::Sender<()>>(MAILBOX);
        tokio::spawn(async move {
            let mut batch = Vec::new();
            while mailbox.recv_many(&mut batch, MAILBOX).await > 0 {
                if handler == Handler::GroupCommit {
                    tokio::time::sleep(COMMIT).await;
                }
                for done in batch.drain(..) {
                    // The waiting handler may have been dropped.
                    let _ = done.send(());
                }
            }
        });
        Self { handler, requests }
    }

    /// Does the handler's work for one request.
    pub(crate) async fn ask(&self) {
        let (done, answer) = oneshot::channel();
        // Sending and receiving fail only when the runtime is shutting down.
        let _ = self.requests.send(done).await;
        let _ = answer.await;

        if self.handler == Handler::Compute {
            compute();
        }
    }
}

/// Spins the CPU for [`COMPUTATION`].
pub(crate) fn compute() {
    let end = Instant::now() + COMPUTATION;
    while Instant::now() < end {
        spin_loop();
    }
}

/// Blocks the current thread. On a multi-threaded runtime, another thread takes over its tasks.
pub(crate) fn block() {
    let read = || std::thread::sleep(BLOCKING_READ);
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        block_in_place(read);
    } else {
        read();
    }
}
