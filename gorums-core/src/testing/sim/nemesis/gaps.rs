//! Gaps: each call misses one node, and the next call may miss another.
//!
//! Quorums then overlap in a single node, and a node sees the second phase of a round without the first, or an old request after a
//! newer one. A gap lasts for a number of calls or operations, and not for a time, so it fits the rounds of any protocol.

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

/// Each gap has a number, and these are set aside in advance: enough for a call in each such period.
const CALL_PERIOD: Duration = Duration::from_millis(5);
/// A gap ends when so many operations have returned. With two, a held request arrives just after the next operation.
const OPERATIONS: RangeInclusive<u32> = 1..=3;
/// Ends a gap if the protocol cannot go on without the node.
const LONGEST_GAP: Duration = Duration::from_millis(600);
/// How often a gap goes on through the next calls of its caller.
const LASTING_SHARE: f64 = 0.15;
/// How often a gap hits the replies and not the requests.
const REPLY_SHARE: f64 = 0.15;
/// The share of the calls that get a gap if nodes call one another. More would keep them from ever having a leader.
const SHARE_AMONG_NODES: f64 = 0.1;

/// The gaps of one nemesis.
pub(super) struct Gaps {
    /// Held links, cut links, or both.
    effects: Vec<(Traffic, &'static str)>,
    candidates: Vec<Host>,
    /// The fault number of the gap of the first call.
    pub(super) first_number: usize,
}

/// A gap that is in effect.
struct Gap {
    number: usize,
    caller: HostId,
    /// The sender and the receiver.
    link: (HostId, HostId),
    operations_left: u32,
    is_lasting: bool,
    latest_end: Duration,
}

impl Gaps {
    /// `None` if links may be neither held nor cut.
    pub(super) fn new(targets: &[Target]) -> Option<Self> {
        let [hold, cut] = [FaultKind::Hold, FaultKind::Cut].map(|kind| Target::find(targets, kind));
        let effects = [hold.map(|_| (Traffic::Hold, "held")), cut.map(|_| (Traffic::Drop, "lost"))];
        let candidates = hold.or(cut)?.candidates.clone();
        Some(Self { effects: effects.into_iter().flatten().collect(), candidates, first_number: 0 })
    }

    /// How many fault numbers the gaps of this nemesis need.
    pub(super) fn count(nemesis: &Nemesis) -> usize {
        (nemesis.duration.as_millis() / CALL_PERIOD.as_millis()) as usize
    }

    /// Causes gaps during this `time` from now.
    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis, time: Range<Duration>) {
        let end = sim.world.now() + time.end;
        if !time.start.is_zero() {
            sleep(time.start).await;
        }
        let mut numbers = (self.first_number..).take(Self::count(nemesis));
        let mut actions = sim.world.activity.lock().subscribe();
        let (mut open, mut latest_calls) = (Vec::<Gap>::new(), BTreeMap::new());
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

    /// Lets a call that has just begun miss one node. `None` if it spares the call.
    fn open(
        &self,
        sim: &Sim,
        nemesis: &Nemesis,
        number: usize,
        call: &MessageInfo,
        end: Duration,
    ) -> Option<Gap> {
        let (caller, mut rng) = (&call.from, derive_rng(sim.seed(), ("gap", number)));
        if sim.world.nodes_talk() && rng.f64() >= SHARE_AMONG_NODES {
            return None;
        }
        let mut nodes = if self.candidates.contains(caller) { sim.hosts() } else { self.candidates.clone() };
        nodes.retain(|node| !node.is_client() && sim.world.have_talked(caller, node));
        if let Some(aimed) = nemesis.aim.as_ref().filter(|_| rng.f64() < AIMED_SHARE).and_then(|aim| aim()) {
            prefer(&mut nodes, |node| *node == aimed);
        }
        let (node, (traffic, effect)) = (rng.choice(&nodes)?, *rng.choice(&self.effects)?);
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
    /// Takes note of a new call or of an operation that has returned, and returns whether that ends the gap.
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

/// Unlike other faults, a gap does not alert the clients. Their calls would cause more gaps, and they would never rest.
fn trace(sim: &Sim, text: String) {
    sim.world.trace.lock().push(EventKind::Fault(text));
}
