//! Shrinks an exploring run by removing operations and faults from its plan.

use std::time::Duration;

use super::attempts::{Attempts, Timing};
use super::{Shrunk, failure_time};
use crate::testing::sim::explore::Plan;
use crate::testing::sim::reduction::Reduction;

/// How many timings the recorded plan gets to reproduce the failure. The original timing does, unless the
/// user's code reacts to something that a plan does not record.
const REPLAYS: usize = 4;
/// The search ends after this many passes without progress. All but the first use new timings.
const PATIENCE: u32 = 3;
/// The numbers of operations to try keeping before the failure, and how many timings each of them gets.
const SUFFIXES: [usize; 5] = [3, 5, 8, 13, 21];
const SUFFIX_TIMINGS: usize = 8;
/// A tail that lets the last messages arrive.
const SHORT_TAIL: Duration = Duration::from_millis(50);

/// The two kinds of steps in a plan.
#[derive(Clone, Copy)]
enum Steps {
    Operations,
    Faults,
}

impl Attempts<'_> {
    pub(super) fn search_plan(mut self, recorded: &Plan) -> Shrunk {
        let timings = (0..REPLAYS).map(|index| if index == 0 { Timing::Same } else { Timing::New });
        let replays: Vec<_> = timings.map(|timing| (timing, self.with_plan(recorded.clone()))).collect();
        if self.first_success(replays).is_none() {
            return Shrunk { attempts: self.count(), run: self.best, has_given_up: true };
        }

        let mut stale_passes = 0;
        while stale_passes < PATIENCE && !self.is_budget_spent() {
            let before = self.plan_size();
            let timing = if stale_passes == 0 { Timing::Same } else { Timing::New };

            self.cut_plan_end();
            if self.has_many_faults() {
                self.cut_plan_start();
            }
            self.leave_out_steps(Steps::Operations, timing);
            self.leave_out_steps(Steps::Faults, timing);

            stale_passes = if self.plan_size() < before { 0 } else { stale_passes + 1 };
        }

        self.leave_out_unused_clients();
        self.finish()
    }

    /// Removes the operations and faults that begin after the failure has appeared, or never.
    fn cut_plan_end(&mut self) {
        let Some(recording) = &self.best.recording else { return };
        let end = failure_time(&self.best);

        let mut operations = self.plan().operation_numbers();
        operations.retain(|number| recording.starts.get(number).is_none_or(|start| *start > end));
        let mut faults = self.plan().fault_numbers();
        faults.retain(|number| self.best.faults.get(number).is_none_or(|fault| fault.start > end));

        let plan = self.plan().without_operations(&operations).without_faults(&faults);
        let mut short = plan.clone();
        short.tail = short.tail.min(SHORT_TAIL);
        self.first_success([short, plan].map(|plan| (Timing::Same, self.with_plan(plan))));
    }

    /// Tries to keep only the last few operations. Their faults name the hosts that happened to lead at the
    /// time, so each length gets several timings, in which different hosts win the first election.
    fn cut_plan_start(&mut self) {
        let Some(recording) = &self.best.recording else { return };
        let plan = self.plan();
        let numbers = plan.operation_numbers();

        let prefixes =
            SUFFIXES.iter().filter_map(|length| numbers.get(..numbers.len().checked_sub(*length)?));
        let plans = prefixes.filter_map(|prefix| plan.idling_through(prefix, &recording.starts));
        let candidates = plans.flat_map(|plan| vec![(Timing::New, self.with_plan(plan)); SUFFIX_TIMINGS]);
        self.first_success(candidates.collect::<Vec<_>>());
    }

    /// Tries to remove all steps, then each half, then each quarter, and so on, down to single steps.
    fn leave_out_steps(&mut self, steps: Steps, timing: Timing) {
        let mut size = self.numbers(steps).len();
        while size > 0 {
            // Early steps are the furthest from the failure, and removing them saves time in every attempt.
            let mut groups: Vec<_> = self.numbers(steps).chunks(size).map(<[_]>::to_vec).collect();
            loop {
                let (indices, candidates): (Vec<_>, Vec<_>) = self.candidates(steps, &groups, timing).unzip();
                let Some(success) = self.first_success(candidates) else { break };
                groups.drain(..=indices[success]);
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    /// Returns the reductions that remove one group, each with the index of its group.
    fn candidates(
        &self,
        steps: Steps,
        groups: &[Vec<usize>],
        timing: Timing,
    ) -> impl Iterator<Item = (usize, (Timing, Reduction))> {
        let plan = self.plan();
        groups.iter().enumerate().flat_map(move |(index, group)| {
            let plans = match steps {
                Steps::Faults => [Some(plan.without_faults(group)), None],
                Steps::Operations => {
                    let recording = self.best.recording.as_ref();
                    let idling =
                        recording.and_then(|recording| plan.idling_through(group, &recording.starts));
                    [Some(plan.without_operations(group)), idling]
                }
            };
            plans.into_iter().flatten().map(move |plan| (index, (timing, self.with_plan(plan))))
        })
    }

    /// Tries to stop the clients that the plan does not use, which would still run in the calm phase.
    fn leave_out_unused_clients(&mut self) {
        let Some(recording) = &self.best.recording else { return };
        let plan = self.plan();
        let clients = (1..).zip(&recording.clients);
        let unused = clients.filter(|(_, client)| !plan.uses_client(**client)).map(|(number, _)| number);

        let reduction = self.changed(|reduction| reduction.idle_clients.extend(unused));
        if reduction != self.best.reduction {
            self.run_first(&[reduction]);
        }
    }

    fn numbers(&self, steps: Steps) -> Vec<usize> {
        match steps {
            Steps::Operations => self.plan().operation_numbers(),
            Steps::Faults => self.plan().fault_numbers(),
        }
    }

    fn plan_size(&self) -> usize {
        self.numbers(Steps::Operations).len() + self.numbers(Steps::Faults).len()
    }

    /// Returns the plan that the best run has replayed.
    fn plan(&self) -> Plan {
        self.best.reduction.plan().cloned().unwrap_or_default()
    }

    pub(super) fn with_plan(&self, plan: Plan) -> Reduction {
        self.changed(|reduction| reduction.exploration.get_or_insert_default().plan = Some(plan))
    }
}
