//! Records which run of a node wrote each of its checkpoints.
//!
//! A node on an old copy reuses the numbers of the checkpoints that it has lost. As with the terms in a Raft
//! log, the run tells them apart.

/// The number of runs that a node remembers. Every exchange carries them. A peer that has been away for more
/// restarts than this cannot detect a rollback.
const REMEMBERED_RUNS: usize = 32;

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Checkpoint {
    #[prost(uint32, tag = "1")]
    pub(super) node: u32,
    /// The random number of the node's directory.
    #[prost(fixed64, tag = "2")]
    pub(super) directory: u64,
    /// The run that wrote this checkpoint, or 0 if it is no longer known.
    #[prost(fixed64, tag = "3")]
    pub(super) run: u64,
    #[prost(uint64, tag = "4")]
    pub(super) number: u64,
    /// Whether this was learned from a node other than its owner.
    #[prost(bool, tag = "5")]
    pub(super) is_hearsay: bool,
    /// Whether `run` is from the node's history. Release 0.2.0 keeps none, and reports its current run.
    #[prost(bool, tag = "6")]
    pub(super) is_from_history: bool,
}

impl Checkpoint {
    /// Identifies the checkpoints of which only the highest is kept. The directory is part of it, because a node
    /// that has left may rejoin with the same id and a new directory.
    pub(super) fn key(&self) -> Key {
        (self.node, self.directory, self.is_hearsay)
    }
}

pub(super) type Key = (u32, u64, bool);

/// A directory's most recent runs, oldest first.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct History {
    #[prost(message, repeated, tag = "1")]
    runs: Vec<Run>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Run {
    /// A random number chosen at startup.
    #[prost(fixed64, tag = "1")]
    id: u64,
    /// The checkpoint that was on disk at startup.
    #[prost(uint64, tag = "2")]
    start: u64,
    /// Whether the run has accepted writes, and a majority has confirmed it.
    #[prost(bool, tag = "3")]
    is_established: bool,
    /// The peers that have found nothing missing in this run.
    #[prost(uint32, repeated, tag = "4")]
    confirmed_by: Vec<u32>,
}

impl History {
    pub(super) fn begin_run(&mut self, id: u64, start: u64) {
        // Replace a run that wrote nothing, so that a crash loop does not push out the others.
        self.runs.pop_if(|last| last.start == start);
        self.runs.push(Run { id, start, ..Run::default() });
        self.runs.drain(..self.runs.len().saturating_sub(REMEMBERED_RUNS));
    }

    /// Records that `peer` has confirmed the current run. Returns whether that is a change.
    pub(super) fn confirm_run(&mut self, peer: u32) -> bool {
        let run = self.runs.last_mut().filter(|run| !run.confirmed_by.contains(&peer));
        run.map(|run| run.confirmed_by.push(peer)).is_some()
    }

    /// Marks the current run as established if its node and the peers that have confirmed it are a majority of
    /// `members`. Returns whether that is a change.
    pub(super) fn establish_run(&mut self, members: &[u32]) -> bool {
        let Some(run) = self.runs.last_mut().filter(|run| !run.is_established) else { return false };
        let peers = members.iter().filter(|member| run.confirmed_by.contains(member)).count();
        run.is_established = 2 * (peers + 1) > members.len();
        run.is_established
    }

    /// Returns the run that wrote checkpoint `number`, or that will write it.
    pub(super) fn run_that_wrote(&self, number: u64) -> Option<u64> {
        self.runs.iter().rfind(|run| run.start < number).map(|run| run.id)
    }

    /// Returns whether another copy of the directory wrote `checkpoint`.
    pub(super) fn has_lost(&self, checkpoint: &Checkpoint) -> bool {
        let is_after_start = self.runs.last().is_some_and(|run| run.start < checkpoint.number);
        (checkpoint.is_from_history || is_after_start)
            && self.run_that_wrote(checkpoint.number).is_some_and(|run| run != checkpoint.run)
    }

    /// Returns whether `checkpoint` is lost, and writes have been accepted without it.
    ///
    /// The store may instead have moved on from this directory. A run therefore does not count if the `holder`
    /// has confirmed it, and only the current run counts unless the holder `is_returning`.
    pub(super) fn supersedes(
        &self,
        checkpoint: &Checkpoint,
        holder: Option<u32>,
        is_returning: bool,
    ) -> bool {
        let is_first = |run: &Run| !is_returning || run.start < checkpoint.number;
        let since_rollback = self.runs.iter().rposition(is_first).unwrap_or(0);
        let prevails =
            |run: &Run| run.is_established && holder.is_none_or(|id| !run.confirmed_by.contains(&id));
        self.has_lost(checkpoint) && self.runs[since_rollback..].iter().any(prevails)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_a_release_without_a_history_are_lost_only_if_the_disk_lacks_them() {
        let mut history = History::default();
        history.begin_run(1, 0);
        history.begin_run(3, 20);
        let from_run_2 = |number| Checkpoint { run: 2, number, ..Checkpoint::default() };

        assert!(!history.has_lost(&from_run_2(20)));
        assert!(history.has_lost(&from_run_2(21)));
        assert!(history.has_lost(&Checkpoint { is_from_history: true, ..from_run_2(20) }));
    }
}
