//! Exploration: short runs in which the simulator chooses who hears each round, and paces the clients.
//!
//! A *round* is one host sending one method to one or more hosts at the same instant, as a quorum call does.
//! An exploring run replaces the schedule of one nemesis with this loop:
//!
//! ```text
//!   hosts ──▶ observer ──events──▶ strategy ──decisions──▶ executor ──▶ links, hosts and clients
//!                                  (policy or replay)          └──▶ plan
//! ```
//!
//! The [policy] is the only part with heuristics and random choices. The [executor] carries out its
//! decisions within the limits of the nemesis, and records them as a [`Plan`]. A [replay] makes the same
//! decisions from that plan alone, which produces the same run. Shrinking removes steps from the plan.
//!
//! A policy wakes up at times at which its replay does not, so an idle wakeup must not affect the run.

mod causes;
mod coverage;
mod executor;
mod holds;
mod observer;
mod pacer;
mod plan;
mod policy;
mod replay;

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

pub(super) use self::coverage::ExplorationCoverage;
use self::executor::Executor;
pub(super) use self::executor::Recording;
use self::observer::{Event, Observer};
pub(super) use self::pacer::Pacer;
pub(super) use self::plan::Plan;
use self::plan::{Fault, Operation};
use self::policy::Policy;
use self::replay::Replay;
use super::nemesis::Permissions;
use super::script::Sim;

/// Bounds the patience if the recovery time is practically unlimited. Failovers rarely take longer.
const LONGEST_PATIENCE: Duration = Duration::from_secs(120);
/// A workload's exploration has time to wait this often for as long as its patience allows.
const LONGEST_WAITS: u32 = 3;

/// Identifies one of a seed's exploring runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Exploration {
    /// The run's number within its seed, from 1.
    pub(super) number: u64,
    /// The index of the nemesis to replace, among those that the script starts. The others inject no faults.
    pub(super) nemesis: usize,
    /// The decisions to replay, or `None` to let the policy decide.
    pub(super) plan: Option<Plan>,
}

/// Decides what happens in an exploring run.
trait Strategy {
    /// Returns the faults that begin and end with this event.
    fn react(&mut self, event: &Event) -> Decisions;

    /// Returns what the workload does next. It is called again after every event.
    fn next_step(&mut self, now: Duration) -> Next;
}

#[derive(Default)]
struct Decisions {
    begin: Vec<Fault>,
    /// The numbers of the faults that end, each with the delay until it does.
    end: Vec<(usize, Duration)>,
}

enum Next {
    Start(Operation),
    /// Ends the exploration.
    Finish,
    /// Waits for the next event, but not beyond this time.
    Wait(Duration),
}

/// The state that the parts of an exploration share.
struct Context<'a> {
    sim: &'a Sim,
    permissions: &'a Permissions,
    /// `None` unless the nemesis belongs to a workload.
    pacer: Option<Rc<Pacer>>,
    /// The longest time to wait for the service to make progress despite a fault.
    patience: Duration,
    /// When the exploration ends at the latest.
    deadline: Duration,
}

impl Sim {
    /// Explores in place of a nemesis, and returns once all faults have ended.
    ///
    /// Without a workload, this takes exactly as long as the nemesis would, because the script may rely on
    /// that.
    pub(super) async fn explore(&self, exploration: &Exploration, permissions: &Permissions) {
        let context = Context::new(self, permissions);
        let Some(pacer) = &context.pacer else { return context.run(exploration).await };

        // The exploration has its own deadline, which the user's time limit does not allow for.
        self.world.state.lock().time_limit_start = context.deadline;
        pacer.open();
        context.run(exploration).await;
        pacer.close();

        let now = self.world.now();
        self.world.state.lock().time_limit_start = now;
    }
}

impl<'a> Context<'a> {
    fn new(sim: &'a Sim, permissions: &'a Permissions) -> Self {
        let pacer = permissions.pacer();
        let patience = pacer.as_ref().map_or(permissions.duration(), |pacer| pacer.recovery_time) / 2;
        let patience = patience.min(LONGEST_PATIENCE);

        let extension = if pacer.is_some() { LONGEST_WAITS * patience } else { Duration::ZERO };
        let deadline = sim.world.now().saturating_add(permissions.duration()).saturating_add(extension);
        Self { sim, permissions, pacer, patience, deadline }
    }

    async fn run(&self, exploration: &Exploration) {
        match &exploration.plan {
            Some(plan) => self.follow(&mut Replay::new(self, plan)).await,
            None => self.follow(&mut Policy::new(self)).await,
        }
    }

    /// Carries out the strategy's decisions. It reacts to a message before virtual time advances, so it can
    /// still hold that message.
    async fn follow(&self, strategy: &mut dyn Strategy) {
        let world = &self.sim.world;
        let mut observer = Observer::new(self);
        let mut executor = Executor::new(self);
        let mut timer = pin!(sleep_until(Instant::now()));

        loop {
            let (actions, events) = observer.take();
            executor.observe(&actions);
            for event in &events {
                executor.apply(event, strategy.react(event));
            }

            let now = world.now();
            if now >= self.deadline {
                break;
            }

            let next_fault = executor.run_due_faults();
            let next_step = match strategy.next_step(now) {
                Next::Start(operation) => {
                    observer.record_start(&operation);
                    executor.start(&operation);
                    continue;
                }
                Next::Finish => break,
                Next::Wait(until) => until,
            };

            let wait = next_fault.min(next_step).min(self.deadline).saturating_sub(now);
            timer.as_mut().reset(Instant::now() + wait.min(LONGEST_PATIENCE));
            tokio::select! {
                biased;
                () = executor.drive_host_faults() => {}
                () = observer.changed() => {}
                () = &mut timer => {}
            }
        }

        executor.finish().await;
    }
}
