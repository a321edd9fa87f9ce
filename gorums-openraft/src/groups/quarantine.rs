//! Lets a group recover from a log entry that cannot be encoded, or that followers would misread.
//!
//! The network layer sees an entry only after it is in the leader's log, and an unsendable entry blocks all
//! later commits. No other node has the entry, though, so the leader stops sending, and the others elect a
//! new leader, which overwrites it. To Raft, this looks like message loss, so it is always safe.

use std::sync::{Mutex, MutexGuard, PoisonError};

use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry;
use openraft::errors::Unreachable;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::type_config::alias::LogIdOf;
use openraft::vote::{RaftLeaderId, RaftVote};

use super::changed::ChangedEntries;
use super::packing::{Packed, Unsendable};
use super::wire::{GroupId, PackedAppend};

/// Holds back a replica's messages while its log contains an uncommitted entry that cannot be sent.
#[derive(Debug)]
pub(super) struct Quarantine<C: RaftTypeConfig> {
    group: GroupId,
    changed: ChangedEntries,
    stuck: Mutex<Option<StuckEntry<C>>>,
}

#[derive(Debug)]
struct StuckEntry<C: RaftTypeConfig> {
    id: LogIdOf<C>,
    /// This replica's leader id for the term in which it tried to send the entry.
    leader: C::LeaderId,
    error: Unsendable,
}

impl<C: RaftTypeConfig> Quarantine<C> {
    pub(super) fn new(group: GroupId) -> Self {
        Self { group, changed: ChangedEntries::default(), stuck: Mutex::default() }
    }

    /// Encodes an append, or fails if the replica is quarantined. Heartbeats are held back too, because they
    /// would prevent an election.
    pub(super) fn pack(&self, request: &AppendEntriesRequest<C>) -> Result<PackedAppend<C>, Unreachable<C>> {
        let pack = |entry: &C::Entry| {
            let (packed, difference) =
                Packed::new(entry).map_err(|error| self.record(request, entry.log_id(), error))?;

            // A committed entry is sent regardless, because no election can drop it.
            if !is_committed(request, &entry.log_id()) {
                difference.check::<C::D>().map_err(|error| self.record(request, entry.log_id(), error))?;
            }
            if !difference.is_none() {
                let cause =
                    "it does not round-trip through any encoding; check the serde attributes on its type";
                self.changed.record(self.group, entry.log_id(), cause);
            }
            Ok(packed)
        };
        let entries = request.entries.iter().map(pack).collect::<Result<_, Unreachable<C>>>()?;

        let mut stuck = self.lock();
        // An entry that once failed to encode may succeed on a retry, which ends the quarantine.
        let is_packed = |id: &LogIdOf<C>| request.entries.iter().any(|entry| entry.log_id() == *id);
        stuck.take_if(|stuck| is_packed(&stuck.id) || is_committed(request, &stuck.id));

        match &*stuck {
            Some(stuck) if stuck.leader == *request.vote.leader_id() => Err(Unreachable::new(&stuck.error)),
            _ => Ok(PackedAppend::new(request, entries)),
        }
    }

    /// Blocks this replica's vote requests until another leader has overwritten the entry. Otherwise, its
    /// longer log would win the election.
    pub(super) fn check_vote(&self, request: &VoteRequest<C>) -> Result<(), Unreachable<C>> {
        match (&*self.lock(), &request.last_log_id) {
            (Some(stuck), Some(last))
                if *last >= stuck.id && *last.committed_leader_id() <= stuck.leader.to_committed() =>
            {
                Err(Unreachable::new(&stuck.error))
            }
            _ => Ok(()),
        }
    }

    fn record(&self, request: &AppendEntriesRequest<C>, id: LogIdOf<C>, error: Unsendable) -> Unreachable<C> {
        let group = self.group;
        let unreachable = Unreachable::new(&error);

        if is_committed(request, &id) {
            tracing::error!(
                "group {group} cannot replicate entry {id}: {error}. Take a snapshot, and purge the log"
            );
            return unreachable;
        }

        let leader = request.vote.leader_id().clone();
        let mut stuck = self.lock();
        if stuck.as_ref().is_none_or(|known| known.leader != leader) {
            tracing::error!(
                "group {group} cannot replicate entry {id}: {error}. This leader will stop replicating so \
                 that the next leader drops the entry. To prevent this, call `check_command` before \
                 `client_write`"
            );
            *stuck = Some(StuckEntry { id, leader, error });
        }
        unreachable
    }

    fn lock(&self) -> MutexGuard<'_, Option<StuckEntry<C>>> {
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the entry is already committed, in which case no election can drop it. This happens when
/// the leader is the only voter, and commits entries without sending them.
fn is_committed<C: RaftTypeConfig>(request: &AppendEntriesRequest<C>, id: &LogIdOf<C>) -> bool {
    request.leader_commit.as_ref() >= Some(id)
}
