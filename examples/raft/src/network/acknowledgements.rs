//! The last committed entry that each voter has acknowledged.
//!
//! A log knows how far it has ever reached. If that is before the node's own acknowledgement, the node runs on an old copy of its
//! directory. The leader sends the table with its heartbeats, so that every member can tell, even about the leader.
//!
//! The table is only in memory. Thus a whole cluster can be restored from copies of different ages.

use std::collections::BTreeMap;

use gorums::{MetadataMap, MetadataValue};
use prost::Message;
use tokio::sync::watch;

use crate::proto::{Acknowledged, Acknowledgement};
use crate::types::{Id, LogId};

/// The metadata with the table of the caller.
const ACKNOWLEDGED: &str = "raft-acknowledged-bin";

/// The table of this node. Only the discovery of a lost entry notifies the channel's receivers.
#[derive(Debug)]
pub(crate) struct Acknowledgements {
    id: Id,
    table: watch::Sender<Table>,
}

#[derive(Debug, Default)]
struct Table {
    voters: BTreeMap<Id, LogId>,
    /// The last entry that this process has found on disk or acknowledged. `None` if it started with an empty log: then
    /// [`Standing`](super::Standing) judges the node.
    reached: Option<LogId>,
    /// An entry that this node has acknowledged and lost.
    lost: Option<LogId>,
}

impl Acknowledgements {
    pub(super) fn new(id: Id) -> Self {
        Self { id, table: watch::Sender::default() }
    }

    /// Sets how far the log had reached before the start.
    pub(crate) fn start_at(&self, last: Option<LogId>) {
        self.update(|table| table.reached = last);
    }

    /// Records that this node has an entry. Call it before any peer can learn that.
    pub(crate) fn record_own(&self, entry: Option<LogId>) {
        self.update(|table| table.reached = table.reached.and(table.reached.max(entry)));
    }

    /// Records that a node has had a committed entry on its disk.
    pub(crate) fn record(&self, node: Id, entry: LogId) {
        self.update(|table| {
            table.voters.entry(node).and_modify(|last| *last = entry.max(*last)).or_insert(entry);
            if node == self.id && table.reached.is_some_and(|reached| reached < entry) {
                table.lost.get_or_insert(entry);
            }
        });
    }

    /// Forgets former voters, whose ids may come back with other directories.
    pub(crate) fn retain(&self, is_voter: impl Fn(Id) -> bool) {
        self.update(|table| table.voters.retain(|id, _| is_voter(*id)));
    }

    /// Adds the table of a peer.
    pub(crate) fn merge(&self, theirs: &Acknowledged) {
        for (node, last) in theirs.voters.iter().filter_map(|voter| Some((voter.node, voter.last?))) {
            self.record(node, last.into());
        }
    }

    pub(crate) fn to_message(&self) -> Acknowledged {
        let table = self.table.borrow();
        let voters =
            table.voters.iter().map(|(&node, last)| Acknowledgement { node, last: Some(last.into()) });
        Acknowledged { voters: voters.collect() }
    }

    pub(super) fn attach_to(&self, metadata: &mut MetadataMap) {
        metadata.insert_bin(ACKNOWLEDGED, MetadataValue::from_bytes(&self.to_message().encode_to_vec()));
    }

    pub(super) fn merge_attached(&self, metadata: &MetadataMap) {
        let bytes = metadata.get_bin(ACKNOWLEDGED).and_then(|value| value.to_bytes().ok());
        if let Some(Ok(theirs)) = bytes.map(Acknowledged::decode) {
            self.merge(&theirs);
        }
    }

    /// An entry that this node has acknowledged and lost.
    pub(crate) fn lost_entry(&self) -> Option<LogId> {
        self.table.borrow().lost
    }

    /// Waits until there is a [lost entry](Self::lost_entry).
    pub(crate) async fn wait_for_loss(&self) -> LogId {
        let mut changes = self.table.subscribe();
        loop {
            if let Some(entry) = self.lost_entry() {
                return entry;
            }
            // This has the sender.
            let _ = changes.changed().await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut Table)) {
        self.table.send_if_modified(|table| {
            change(table);
            table.lost.is_some()
        });
    }
}
