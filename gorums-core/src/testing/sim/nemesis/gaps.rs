//! Gaps are short faults that make each call miss one node, often a different one each time.
//!
//! Quorums then overlap in a single node, and a node may see the second phase of a round without the first,
//! or an old request after a newer one. A gap's length is measured in calls or operations rather than in
//! time, so it fits the rounds of any protocol.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::fault::AIMED_SHARE;
use super::kind::FaultKind;
use super::scope::prefer;
use super::{Nemesis, Target};
use crate::testing::Traffic;
use crate::testing::sim::activity::{Action, MessageInfo};
use crate::testing::sim::host::Host;
use crate::testing::sim::links::Cause;
use crate::testing::sim::script::Sim;
use crate::testing::sim::trace::{EventKind, HostId};
use crate::testing::sim::world::{FaultRecord, derive_rng};

/// Fault numbers for gaps are reserved in advance, assuming one call per period of this length.
const CALL_PERIOD: Duration = Duration::from_millis(5);
/// The range for the number of operations that must return before a gap ends. If the number is two, a held
/// request arrives just after the next operation.
const OPERATIONS: RangeInclusive<u32> = 1..=3;
/// The maximum length of a gap, in case the protocol cannot make progress without the node.
const LONGEST_GAP: Duration = Duration::from_millis(600);
/// The probability that a gap persists through its caller's subsequent calls.
const LASTING_SHARE: f64 = 0.15;
/// The probability that a gap affects replies instead of requests.
const REPLY_SHARE: f64 = 0.15;
/// The share of calls that get a gap when nodes call one another. A higher share would prevent the nodes from
/// ever electing a leader.
const SHARE_AMONG_NODES: f64 = 0.1;

/// Generates the gaps for one nemesis.
pub(super) struct Gaps {
    /// The allowed effects (holding traffic, dropping it, or both), each with its description.
    effects: Vec<(Traffic, &'static str)>,
    candidates: Vec<Host>,
    /// The fault number of the first call's gap.
    pub(super) first_number: usize,
}

/// An active gap.
struct Gap {
    number: usize,
    caller: HostId,
    /// The sender and receiver of the affected link.
    link: (HostId, HostId),
    operations_left: u32,
    is_lasting: bool,
    latest_end: Duration,
}

impl Gaps {
    /// Returns `None` if the nemesis may neither hold nor cut links.
    pub(super) fn new(targets: &[Target]) -> Option<Self> {
        let [hold, cut] = [FaultKind::Hold, FaultKind::Cut].map(|kind| Target::find(targets, kind));
        let effects = [hold.map(|_| (Traffic::Hold, "held")), cut.map(|_| (Traffic::Drop, "lost"))];
        let candidates = hold.or(cut)?.candidates.clone();
        Some(Self { effects: effects.into_iter().flatten().collect(), candidates, first_number: 0 })
    }

    /// Returns how many fault numbers to reserve for this nemesis's gaps.
    pub(super) fn count(nemesis: &Nemesis) -> usize {
        (nemesis.duration.as_millis() / CALL_PERIOD.as_millis()) as usize
    }

    /// Injects gaps during the given time range, measured from now.
    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis, time: Range<Duration>) {
        let end = sim.world.now() + time.end;
        if !time.start.is_zero() {
            sleep(time.start).await;
        }

        let mut numbers = (self.first_number..).take(Self::count(nemesis));
        let mut actions = sim.world.activity.lock().subscribe();
        let mut open = Vec::<Gap>::new();
        let mut latest_calls = BTreeMap::new();

        while sim.world.now() < end {
            let next_end = open.iter().map(|gap| gap.latest_end).min().unwrap_or(end);
            let mut is_relevant = |action: &Action| match action {
                Action::Sent(message) => {
                    !message.is_reply && latest_calls.insert(message.from, message.call) != Some(message.call)
                }
                Action::Returned { .. } => true,
                Action::Received(_) | Action::Stored(_) => false,
            };
            let next = actions.next(|action| is_relevant(action).then(|| action.clone()));
            let action = timeout(next_end.saturating_sub(sim.world.now()), next).await.ok();

            let now = sim.world.now();
            open.extract_if(.., |gap| gap.record(action.as_ref()) || now >= gap.latest_end)
                .for_each(|gap| gap.close(sim));

            if let Some(call) = action.and_then(|action| sim.message_of(&action))
                && now < end
                && let Some(number) = numbers.next()
                && open.iter().all(|gap| gap.caller != call.from.id)
                && sim.world.reduction.allows(number)
            {
                open.extend(self.open(sim, nemesis, number, &call, end));
            }
        }
    }

    /// Opens a gap, which cuts a newly started call off from one node. Returns `None` if this call gets no
    /// gap.
    fn open(
        &self,
        sim: &Sim,
        nemesis: &Nemesis,
        number: usize,
        call: &MessageInfo,
        end: Duration,
    ) -> Option<Gap> {
        let caller = &call.from;
        let mut rng = derive_rng(sim.seed(), ("gap", number));
        if sim.world.nodes_talk() && rng.f64() >= SHARE_AMONG_NODES {
            return None;
        }

        let mut nodes = if self.candidates.contains(caller) { sim.hosts() } else { self.candidates.clone() };
        nodes.retain(|node| !node.is_client() && sim.world.have_talked(caller, node));
        if let Some(aimed) = nemesis.aim.as_ref().filter(|_| rng.f64() < AIMED_SHARE).and_then(|aim| aim()) {
            prefer(&mut nodes, |node| *node == aimed);
        }

        let node = rng.choice(&nodes)?;
        let (traffic, effect) = *rng.choice(&self.effects)?;
        let (from, to) = if rng.f64() < REPLY_SHARE { (node, caller) } else { (caller, node) };

        let method = call.method.rsplit('.').next().unwrap_or_default().escape_debug();
        let text = format!("traffic from {from} to {to} is {effect}, just as {caller} calls {method}");
        let kind = Some(if matches!(traffic, Traffic::Hold) { FaultKind::Hold } else { FaultKind::Cut });
        let start = sim.world.now();
        let latest_end = end.min(start + LONGEST_GAP.min(nemesis.longest));

        trace(sim, format!("fault #{number}: {text}"));
        sim.world.state.lock().record_fault(number, FaultRecord { start, end: latest_end, text, kind }, true);
        sim.world.links.lock().disturb(from.id, to.id, traffic, Cause::Fault(number));
        Some(Gap {
            number,
            caller: caller.id,
            link: (from.id, to.id),
            operations_left: rng.u32(OPERATIONS),
            is_lasting: rng.f64() < LASTING_SHARE,
            latest_end,
        })
    }
}

impl Gap {
    /// Records a new call or a returned operation, and returns whether it ends the gap.
    fn record(&mut self, action: Option<&Action>) -> bool {
        match action {
            Some(Action::Sent(message)) => !self.is_lasting && message.from == Some(self.caller),
            Some(Action::Returned { .. }) => {
                self.operations_left -= 1;
                self.operations_left == 0
            }
            Some(Action::Received(_) | Action::Stored(_)) | None => false,
        }
    }

    fn close(self, sim: &Sim) {
        trace(sim, format!("fault #{} ends", self.number));
        let now = sim.world.now();
        sim.world.links.lock().heal_one(self.link.0, self.link.1, Cause::Fault(self.number));
        sim.world.state.lock().faults.entry(self.number).and_modify(|record| record.end = now);
    }
}

/// Writes a gap to the trace. Unlike other faults, a gap does not wake the clients, because their calls would
/// open more gaps, and they would never pause.
fn trace(sim: &Sim, text: String) {
    sim.world.trace.lock().push(EventKind::Fault(text));
}
