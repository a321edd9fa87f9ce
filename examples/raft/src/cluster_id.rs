//! The id of the cluster, in the log and in the state.
//!
//! The id is the value of a reserved key, set by a compare-and-swap, so the first one wins. Nodes of earlier releases apply
//! that, keep it in their snapshots, and find it after their upgrade. They would drop a new kind of entry.

use bytes::Bytes;
use gorums::ClusterId;

use crate::proto::{Batch, Command, CompareAndSwap, Operation, command, operation};
use crate::types::{Entry, Payload};

/// One byte longer than the keys that clients may write.
pub(crate) static KEY: [u8; 4097] = [0xff; 4097];

/// The id at the start of a value.
pub(crate) fn decode(value: &[u8]) -> Option<ClusterId> {
    value.first_chunk().copied().map(ClusterId::from_bytes)
}

/// The operation that gives a cluster its id, unless it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Assignment {
    pub(crate) id: ClusterId,
    /// Whether it takes a revision, like any write. Earlier releases always count it, so they must not get an entry that
    /// takes none: they get a snapshot instead.
    pub(crate) takes_revision: bool,
}

impl Assignment {
    /// The value of the key.
    pub(crate) fn value(self) -> Bytes {
        [&self.id.to_bytes()[..], &[self.takes_revision.into()]].concat().into()
    }

    pub(crate) fn command(self) -> Command {
        let swap =
            CompareAndSwap { key: Bytes::from_static(&KEY), expected: None, value: Some(self.value()) };
        let operations = vec![Operation { session: None, change: Some(swap.into()) }];
        Command { kind: Some(command::Kind::Batch(Batch { operations })) }
    }

    pub(crate) fn of(operation: &Operation) -> Option<Self> {
        let Operation { session: None, change: Some(operation::Change::CompareAndSwap(swap)) } = operation
        else {
            return None;
        };
        let value = swap.value.as_ref().filter(|_| swap.key == KEY[..])?;
        Some(Self { id: decode(value)?, takes_revision: value.last() == Some(&1) })
    }

    pub(crate) fn of_command(command: &Command) -> Option<Self> {
        let Some(command::Kind::Batch(batch)) = &command.kind else { return None };
        Self::of(batch.operations.first()?)
    }

    pub(crate) fn of_entry(entry: &Entry) -> Option<Self> {
        let Payload::Normal(command) = &entry.payload else { return None };
        Self::of_command(command)
    }
}

/// What a node knows of the id of its cluster.
#[derive(Debug)]
pub(crate) struct Knowledge {
    /// The id in the state.
    pub(crate) applied: Option<ClusterId>,
    /// The id that another member has applied.
    pub(crate) learned: Option<ClusterId>,
    /// The assignments in the log, with their indices. They may not be committed.
    pub(crate) logged: Vec<(u64, ClusterId)>,
    /// The id that this node would assign.
    proposal: ClusterId,
}

impl Knowledge {
    pub(crate) fn new() -> Self {
        Self { applied: None, learned: None, logged: Vec::new(), proposal: ClusterId::random() }
    }

    /// The id that the node expects of the peers that it calls.
    ///
    /// There always is one, so that a cluster without an id cannot write to a node of another cluster. This costs no
    /// election: once a peer has applied an id, only candidates with that id in their log can win.
    pub(crate) fn expected(&self) -> ClusterId {
        self.applied.or(self.learned).or(self.logged.first().map(|(_, id)| *id)).unwrap_or(self.proposal)
    }
}

/// Shared by the log, the state and the network of a node.
pub(crate) type SharedKnowledge = tokio::sync::watch::Sender<Knowledge>;
