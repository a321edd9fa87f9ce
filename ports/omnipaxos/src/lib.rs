//! omnipaxos on gorums.

mod node;
mod storage;

pub use self::node::run;

#[cfg(test)]
mod tests {
    use common::{simulation, tcp};

    use super::run;

    /// A node that gets a delta of a snapshot merges it into a wrong base: `sync_log` raises the decided index first, and then
    /// snapshots its own log up to there.
    #[test]
    fn bug_snapshots_lose_decided_writes() {
        simulation::finds("not linearizable", run::<true>);
    }

    #[test]
    fn passes_without_snapshots() {
        simulation::passes(run::<false>);
    }

    #[test]
    fn seeds_repeat() {
        simulation::repeats(run::<false>);
    }

    #[test]
    fn runs_over_tcp() {
        tcp::survives_a_restart(run::<false>);
    }
}
