//! Estimates a run's CPU time, in units of one trace event. Unlike a measurement, the estimate is reproducible.

use super::world::World;

/// The costs of one connection, and of one virtual second on one host. They are fitted to the running times of
/// the example protocols.
const COST_PER_CONNECTION: usize = 64;
const COST_PER_HOST_SECOND: usize = 10;
/// How many steps of a history check take as long as one trace event, in a build without optimizations.
const CHECK_STEPS_PER_EVENT: usize = 4;
/// A run that has no budget left may still spend its own cost, divided by this number, on its history. That
/// is ample for a history with few ambiguous writes.
const OVERDRAFT_DIVISOR: usize = 4;

impl World {
    /// Returns the cost of the run so far.
    pub(super) fn cost(&self) -> usize {
        let traced = {
            let trace = self.trace.lock();
            let host_seconds = trace.hosts.len() * trace.now.as_millis() as usize / 1_000;
            trace.events.len() + host_seconds * COST_PER_HOST_SECOND
        };

        let state = self.state.lock();
        traced + state.connections * COST_PER_CONNECTION + state.check_steps / CHECK_STEPS_PER_EVENT
    }

    /// Returns how many steps a history check may take within the run's budget.
    pub(super) fn affordable_check_steps(&self) -> usize {
        let cost = self.cost();
        let left = self.budget.saturating_sub(cost).max(cost / OVERDRAFT_DIVISOR);
        left.saturating_mul(CHECK_STEPS_PER_EVENT)
    }
}
