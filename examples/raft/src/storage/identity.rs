//! Checks that a node's files are complete and belong together.
//!
//! A node that loses its log and starts a new one breaks its promises: it may vote twice in a term, and a
//! quorum that includes it may miss writes that it acknowledged. To detect this, the log and the state store
//! the same random number. It is written before the node participates, first to the log and then to the
//! state.

use std::io;

use openraft::LogIdOptionExt;
use redb::{Database, ReadableDatabase};

use crate::storage::{log_tables, state_tables};
use crate::types::Id;

/// The advice for a node that has lost data.
pub(crate) const REPLACE: &str = "Without the missing data, the cluster could lose writes that this node \
    has acknowledged. Replace this node with one that has a new id and a new directory: start it with \
    `--join <host:port>` and the members in `--nodes`, and run \
    `raft member replace <old id> <new id>=<host:port>`";

/// Checks that the log and the state belong together and to this node, and that neither is missing. An empty
/// database is passed as `None`. Returns the identity that both files should store.
pub(crate) fn check(log: Option<&Database>, state: Option<&Database>, node: Id) -> io::Result<u64> {
    let lost = |what: &str| Err(io::Error::other(format!("{what}. {REPLACE}")));
    let no_log = || lost("the log (log.redb) is missing or empty, but the state (state.redb) exists");
    let no_state = || lost("the state (state.redb) is missing or empty, but the log (log.redb) exists");

    let Some(log) = log.map(log_tables::summary).transpose()? else {
        return if state.is_some() { no_log() } else { Ok(common::unique_number()) };
    };

    // Accept another node's log if it has no votes or entries, because it may be left over from a start with
    // the wrong id.
    if let Some(other) = log.node.filter(|other| *other != node && log.is_used) {
        return Err(io::Error::other(common::errors::belongs_to_other_node(other, node)));
    }

    let identity = log.identity.unwrap_or_else(common::unique_number);
    let Some(state) = state else {
        // The node's first start may have been interrupted between creating the two files.
        return if log.is_used { no_state() } else { Ok(identity) };
    };

    let applied = state_tables::meta(&state.begin_read().map_err(io::Error::other)?)?.last_log_id;
    match (log.identity, state_tables::identity(state)?) {
        (Some(log), Some(state)) if log == state => Ok(identity),
        (Some(_), Some(_)) => lost("the log (log.redb) and the state (state.redb) belong to different nodes"),
        (None, Some(_)) => no_log(),
        // Format 1 has no identity, and its migration may have been interrupted between the two files, so
        // compare their contents instead.
        (_, None) if applied.is_some() && !log.is_used => no_log(),
        (_, None) if applied < log.purged => no_state(),
        (_, None) => Ok(identity),
    }
}

/// Returns the node that owns this data. Fails unless the data includes an entry from a leader; the first
/// entry only lists the initial members.
pub(crate) fn owner(log: Option<&Database>, state: Option<&Database>) -> io::Result<Id> {
    let empty = || {
        io::Error::other(
            "the log or the state is empty: specify the directory of a node that has participated in the \
             cluster",
        )
    };
    let (log, state) = log.zip(state).ok_or_else(empty)?;

    let applied = state_tables::meta(&state.begin_read().map_err(io::Error::other)?)?.last_log_id;
    let has_data = applied.index() > Some(0)
        || log_tables::find(log, |entry| (entry.log_id.index() > 0).then_some(()))?.is_some();
    log_tables::summary(log)?.node.filter(|_| has_data).ok_or_else(empty)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{NoApplication, Storage};
    use crate::testing::Disk;
    use std::sync::Arc;

    fn open(log: &Disk, state: &Disk) -> io::Result<crate::storage::LogStore> {
        let storage = Storage::on(log.backend(), state.backend())?;
        storage.open(1, Arc::new(NoApplication)).map(|(log, _)| log)
    }

    #[tokio::test]
    async fn open_fails_if_log_or_state_is_lost() {
        use openraft::storage::RaftLogStorage;

        let log = Disk::new();
        let state = Disk::new();
        drop(open(&log, &state).unwrap());
        drop(open(&log, &Disk::new()).expect("an unused log should open without its state"));

        // Once the node has voted, it needs both of its files.
        let log = Disk::new();
        let state = Disk::new();
        let mut store = open(&log, &state).unwrap();
        store.save_vote(&crate::types::Vote::new(1, 1)).await.unwrap();
        drop(store);
        drop(open(&log, &state).unwrap());

        let other_log = Disk::new();
        let other_state = Disk::new();
        drop(open(&other_log, &other_state).unwrap());

        for (log, state, expected) in [
            (&Disk::new(), &state, "the log (log.redb) is missing"),
            (&log, &Disk::new(), "the state (state.redb) is missing"),
            (&log, &other_state, "belong to different nodes"),
        ] {
            let error = open(log, state).map(drop).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(error.contains("member replace"), "{error}");
        }

        drop(open(&log, &state).expect("the failed attempts should not modify the files"));
    }
}
