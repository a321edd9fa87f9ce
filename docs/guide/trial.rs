//! Tries the code of a recipe with large values and permanent errors.

use std::cell::RefCell;
use std::error::Error;
use std::time::Duration;

use gorums::testing::Cluster;
use gorums::{Configuration, NodeId, Server};

use crate::{Code, Memory, RegisterClient, RegisterServer, Value};

/// With these links, a large value takes about 2 s to arrive.
const BITS_PER_SECOND: u64 = 12_000_000;
/// The virtual time after which a recipe counts as stuck.
const PATIENCE: Duration = Duration::from_secs(600);

thread_local! {
    /// The lines of [`eprintln`](crate::eprintln).
    pub static PRINTED: RefCell<Vec<String>> = RefCell::default();
}

/// Replaces the standard macro, so that a test can check what a recipe reports.
#[macro_export]
macro_rules! eprintln {
    ($($argument:tt)*) => { $crate::trial::PRINTED.with_borrow_mut(|lines| lines.push(format!($($argument)*))) };
}

/// How many of the printed lines contain this text.
pub fn printed(text: &str) -> usize {
    PRINTED.with_borrow(|lines| lines.iter().filter(|line| line.contains(text)).count())
}

/// The circumstances under which a recipe runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// Values are large, but fit into a message.
    Large,
    /// Values exceed `max_message_size`.
    TooLarge,
    /// Values are large, and node 3 answers with a permanent error.
    OneRefuses,
    /// All nodes answer with a permanent error.
    AllRefuse,
}

impl Trial {
    /// A value whose text is padded with spaces to the size for this trial.
    pub fn value(self, text: &str, version: u64) -> Value {
        let padding = if self == Self::TooLarge { 5 << 20 } else { 3 << 20 };
        Value { text: text.to_owned() + &" ".repeat(padding), version }
    }

    /// Writes a first value, for a recipe that only reads.
    pub async fn fill(self, nodes: &Configuration) -> Result<(), gorums::QuorumError> {
        if self != Self::AllRefuse {
            nodes.without([3]).write(self.value("first", 1)).all().await?;
        }
        Ok(())
    }

    async fn cluster(self, size: u32) -> Cluster {
        let server = move |id: NodeId| match (self, id.get()) {
            (Self::AllRefuse, _) | (Self::OneRefuses, 3) => Server::builder(),
            _ => Server::builder().add_service(RegisterServer::new(Memory::default())),
        };
        let cluster = Cluster::in_memory(size, server).await;
        (1..=size).for_each(|id| cluster.faults(id).set_link(Duration::from_millis(1), BITS_PER_SECOND));
        cluster
    }
}

/// Runs a recipe on `size` registers in each trial. It has to succeed where it can, and otherwise return the cause.
pub fn each(size: u32, recipe: impl AsyncFn(Configuration, Trial) -> Result<(), Box<dyn Error>>) {
    for (trial, cause) in [
        (Trial::Large, None),
        (Trial::OneRefuses, None),
        (Trial::TooLarge, Some("max_message_size")),
        (Trial::AllRefuse, Some("Unimplemented")),
    ] {
        run(async {
            let mut cluster = trial.cluster(size).await;
            match (recipe(cluster.configuration(), trial).await, cause) {
                (Ok(()), None) => Ok(()),
                (Err(error), Some(cause)) if format!("{error:#}").contains(cause) => Ok(()),
                (result, _) => Err(format!("{trial:?}: {result:?}").into()),
            }
        });
    }
}

/// Runs code with a paused clock, and panics if it fails or is stuck.
pub fn run(code: impl Future<Output = Result<(), Box<dyn Error>>>) {
    run_boxed(Box::pin(code));
}

fn run_boxed(code: Code<'_, Box<dyn Error>>) {
    PRINTED.take();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let ended = runtime
        .expect("the runtime should start")
        .block_on(async { tokio::time::timeout(PATIENCE, code).await });
    ended.expect("the recipe timed out").expect("the recipe failed");
}
