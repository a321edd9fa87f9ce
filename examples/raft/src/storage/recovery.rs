//! Turns the data of one stopped node into a new cluster, like `--force-new-cluster` of etcd.
//!
//! The log and the state are separate files, so this takes several transactions. The first one marks the log, which keeps the node
//! from starting, and the last one removes the mark. After a crash in between, all steps can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use gorums::ClusterId;
use openraft::LogIdOptionExt;

use crate::proto::Member;
use crate::storage::format::{self, LOG_FILE, RAFT, STATE_FILE};
use crate::storage::log_tables::LogTables;
use crate::storage::worker::Worker;
use crate::storage::{Application, Flaw, StateMachine, Storage};
use crate::types::{Id, LogId, Membership, SnapshotMeta, StoredMembership, Vote, log_id, term_of};

/// Bytes of entries that are applied in one transaction, unless a single one has more.
const APPLIED_AT_ONCE: usize = 1 << 20;

/// The cluster that [`Storage::recover`] has made.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Recovered {
    /// The new id of the cluster.
    pub cluster_id: ClusterId,
    /// Its only member, which keeps its id.
    pub node: Id,
    /// The address of that member.
    pub address: String,
    /// The index of the last entry of the old cluster that the data contains.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    program: &'static str,
}

impl Recovered {
    /// Tells the operator of this directory how to go on.
    pub fn next_steps(&self, directory: &Path) -> String {
        let Self { cluster_id, node, address, last_index, last_term, program } = self;
        format!(
            "node {node} is now the only member of the new cluster {cluster_id}, with the writes up to entry {last_index} of term {last_term}\n\
             writes that only other directories have are lost: if `{program} recover --dry-run` shows that one of those is \
             newer, recover the newest instead\n\
             keep the other directories until you have checked the data of the new cluster\n\
             start this node with `{program} serve --id {node} --data {} --nodes {node}={address}`\n\
             start each other node with a new, empty directory and `--join <host:port>`, and run \
             `raft member add <id>=<host:port>` and `raft member promote <id>`\n\
             last, restart all nodes and clients with the full list of members in --nodes; otherwise, this node founds a second \
             cluster if it loses its directory",
            directory.display()
        )
    }
}

impl Storage {
    /// Like [`in_directory`](Self::in_directory), but creates nothing.
    ///
    /// # Errors
    ///
    /// The same; or one of the files is missing.
    pub fn in_existing_directory(directory: impl AsRef<Path>) -> io::Result<Self> {
        check_files_exist(directory.as_ref())?;
        Self::in_directory(directory)
    }

    /// Makes a new cluster of this storage, for when the majority of the old one is lost. The cluster gets a new id, so it refuses
    /// the old nodes. Its only member is the node of this storage, at `address`.
    ///
    /// All entries of the log take effect, because the node cannot know which of the last ones were acknowledged. Writes that
    /// this node never got are lost, so [inspect](Self::inspect) all directories first, recover the newest, and keep the others.
    /// The call blocks until all is on disk.
    ///
    /// # Errors
    ///
    /// The storage has no data, or [`Node::start`](crate::Node::start) would refuse its files; then nothing is changed. Or the
    /// disk fails; then no node starts on the storage until another call has succeeded.
    pub fn recover(self, address: impl Into<String>, application: impl Application) -> io::Result<Recovered> {
        self.recover_with(address.into(), Arc::new(application))
    }

    fn recover_with(self, address: String, application: Arc<dyn Application>) -> io::Result<Recovered> {
        let (program, worker) = (application.data_format(), Worker::Inline(self.state.activity()));
        let (node, log, state) = format::open(self.log, self.state, None, program)?;
        let (log, state) =
            (LogTables::new(log, true), StateMachine::open(state, worker, self.monitor, application)?);
        check_same_copy(state.meta().last_log_id, log.bounds()?.1)?;

        log.save_flaw(Flaw::HalfRecovered)?;
        loop {
            let entries = log.entries(state.meta().last_log_id.next_index()..u64::MAX, APPLIED_AT_ONCE)?;
            if entries.is_empty() {
                break;
            }
            state.apply_entries(entries)?;
        }

        // One more entry, in a term of its own, changes the members. No log has it, so new members start with a snapshot.
        let last = state.meta().last_log_id;
        let last_term = last.map_or(0, term_of);
        let term = log.vote()?.map_or(0, |vote| vote.leader_id.term).max(last_term) + 1;
        let first = log_id(term, last.next_index());
        let members = BTreeMap::from([(node, Member { address: address.clone() })]);
        let members = Membership::new(vec![BTreeSet::from([node])], members).map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: Some(first),
            last_membership: StoredMembership::new(Some(first), members),
        };
        let cluster_id = ClusterId::random();
        state.begin_cluster(cluster_id, &meta)?;
        log.begin_cluster(first, &Vote::new_committed(term, node))?;
        let (last_index, program) = (last.index().unwrap_or(0), program.unwrap_or(RAFT));
        Ok(Recovered { cluster_id, node, address, last_index, last_term, program })
    }
}

/// The first steps of a recovery, as the end of a sentence. Every message that advises one uses these words.
pub(crate) fn recovery_advice(program: &str) -> String {
    format!(
        "stop all nodes, and run `{program} recover --dry-run --data <directory>` on each to find the newest directory. Run \
         `{program} recover --data <directory> --address <host:port>` only on that one, because writes that it lacks are lost. \
         Keep the other directories"
    )
}

pub(super) fn check_files_exist(directory: &Path) -> io::Result<()> {
    for file in [LOG_FILE, STATE_FILE] {
        if !directory.join(file).try_exists()? {
            let error = format!("there is no {file}: name the directory of a node that has run");
            return Err(io::Error::new(io::ErrorKind::NotFound, error));
        }
    }
    Ok(())
}

/// Fails if the log has dropped entries that the state has not applied.
pub(super) fn check_same_copy(applied: Option<LogId>, purged: Option<LogId>) -> io::Result<()> {
    if applied < purged {
        return Err(io::Error::other(format!(
            "{STATE_FILE} is older than {LOG_FILE}: use two files of the same copy"
        )));
    }
    Ok(())
}
