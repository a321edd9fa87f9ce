//! A burst in which the nodes take turns being unavailable, so that each quorum overlaps the previous one in
//! as few nodes as possible.
//!
//! A turn lasts until the other nodes make progress by holding an election or finishing a write, so it adapts
//! to any protocol's timeouts. The nodes that stay available from one turn to the next are the only link
//! between two quorums, and they are often restarted at exactly that moment.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::draw::weighted;
use super::fault::{DiskWait, Fault, Moment, Victim};
use super::kind::FaultKind;
use super::trigger::Cue;
use super::{Nemesis, Target};
use crate::testing::sim::activity::Action;
use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;

/// The length of a rotation, which allows for about six elections.
pub(super) const LENGTH: Duration = Duration::from_secs(4);
/// The number of turns in a rotation. It is enough to fill [`LENGTH`], even if each turn lasts for only one
/// write.
const TURNS: usize = 32;
/// The maximum length of a turn, in case the other nodes cannot make progress. It outlasts common election
/// timeouts and a client retry.
const LONGEST_TURN: Duration = Duration::from_millis(1_500);
/// The probability that the apparent leader is the next node to become unavailable.
const LEADER_SHARE: f64 = 0.8;
/// How often a rotation checks whether the nodes have started calling one another.
const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// Weighted choices for the fault that makes a node unavailable. A held link has the highest weight, because
/// it later delivers stale messages.
const ABSENCES: [(u32, FaultKind); 3] = [(12, FaultKind::Hold), (2, FaultKind::Cut), (1, FaultKind::Pause)];
const ONSETS: [(u32, Onset); 8] = [
    (4, Onset::Election(0)),
    (1, Onset::Election(1)),
    (1, Onset::Election(2)),
    (3, Onset::Written),
    (4, Onset::Writing),
    (2, Onset::Answering),
    (1, Onset::Read),
    (1, Onset::Served),
];
const RESTARTS: [(u32, Option<Restart>); 4] =
    [(5, None), (3, Some(Restart::Staying)), (1, Some(Restart::StayingAtWork)), (1, Some(Restart::Leaving))];

pub(super) struct Rotation {
    turns: Vec<RotationTurn>,
    nodes: Vec<Host>,
}

struct RotationTurn {
    /// The event that starts this turn and ends the previous one.
    onset: Onset,
    /// One fault for each node in the largest possible minority.
    absences: Vec<Fault>,
    restart: Option<(Restart, Fault)>,
    /// Chooses the victims.
    rng: Rng,
}

#[derive(Clone, Copy, PartialEq)]
enum Onset {
    /// A rare message arrives, after skipping this many others. If none arrives, a successful write also
    /// counts.
    Election(usize),
    /// A write succeeds.
    Written,
    /// An operation succeeds, and then a write arrives at the node that answered it.
    Writing,
    /// Like `Writing`, but waits until that node replies to the write.
    Answering,
    /// A write succeeds, followed by another operation.
    Read,
    /// Any operation succeeds.
    Served,
}

/// Which node restarts during a turn.
#[derive(Clone, Copy)]
enum Restart {
    Staying,
    /// A node that stays available restarts in the middle of its next disk write.
    StayingAtWork,
    Leaving,
}

impl Rotation {
    /// Draws a rotation. Returns `None` if there are too few nodes, or if the nemesis may not make them
    /// unavailable.
    pub(super) fn draw(rng: &mut Rng, targets: &[Target], longest: Duration) -> Option<Self> {
        let find = |kind| Target::find(targets, kind);
        let kinds: Vec<_> =
            ABSENCES.into_iter().filter_map(|(weight, kind)| Some((weight, find(kind)?))).collect();
        let nodes: Vec<_> =
            kinds.first()?.1.candidates.iter().filter(|host| host.is_node()).cloned().collect();

        let fault = |rng: &mut Rng, target, duration| Fault::new(target, Victim::Any, duration, rng);
        let turn = |_| {
            let absence = *weighted(rng, &kinds);
            let restart = weighted(rng, &RESTARTS).zip(find(FaultKind::Crash));
            RotationTurn {
                onset: *weighted(rng, &ONSETS),
                absences: (0..((nodes.len() - 1) / 2).max(1)).map(|_| fault(rng, absence, longest)).collect(),
                restart: restart.map(|(restart, crash)| (restart, fault(rng, crash, Duration::ZERO))),
                rng: rng.fork(),
            }
        };

        (nodes.len() > 1).then(|| (0..TURNS).map(turn).collect()).map(|turns| Self { turns, nodes })
    }

    pub(super) fn faults_mut(&mut self) -> impl Iterator<Item = &mut Fault> {
        let turns = self.turns.iter_mut();
        turns.flat_map(|turn| turn.absences.iter_mut().chain(turn.restart.as_mut().map(|(_, fault)| fault)))
    }

    /// Runs the rotation. Does nothing unless the nodes call one another.
    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis, end: Duration) {
        let remaining = || end.saturating_sub(sim.world.now());

        // Nodes may stay silent until their first election or their first write.
        while !sim.world.nodes_talk() {
            if remaining() <= CHECK_PERIOD {
                return;
            }
            sleep(CHECK_PERIOD).await;
        }

        sim.world.activity.lock().rotations += 1;
        self.take_turns(sim, nemesis, remaining).await;
        sim.world.activity.lock().rotations -= 1;
    }

    /// Runs the turns. A turn waits for its onset even if shrinking has removed its faults, so that later
    /// turns keep their timing.
    async fn take_turns(self, sim: &Sim, nemesis: &Nemesis, remaining: impl Fn() -> Duration) {
        let mut away = Vec::new();
        let mut faults = Vec::<Fault>::new();

        for turn in self.turns {
            let is_over = CancellationToken::new();
            let patience = LONGEST_TURN.min(remaining());
            for fault in &mut faults {
                fault.duration = fault.duration.min(patience);
                fault.early_end = Some(is_over.clone());
                fault.disk_wait.iter_mut().for_each(|wait| wait.patience = wait.patience.min(patience));
            }

            let onset = async {
                let cue = timeout(patience, turn.onset.wait(sim, &away)).await.ok();
                is_over.cancel();
                cue
            };
            let (_, cue) =
                join(join_all(faults.into_iter().map(|fault| fault.run(sim, nemesis))), onset).await;

            if remaining().is_zero() {
                return;
            }
            faults = turn.assign(nemesis, &self.nodes, &mut away, cue.as_ref());
        }
    }
}

impl RotationTurn {
    /// Chooses the nodes that are `away` during this turn, and returns the turn's faults with their victims
    /// assigned.
    fn assign(
        mut self,
        nemesis: &Nemesis,
        nodes: &[Host],
        away: &mut Vec<Host>,
        cue: Option<&Cue>,
    ) -> Vec<Fault> {
        let mut nodes = nodes.to_vec();
        self.rng.shuffle(&mut nodes);
        let leader = nemesis.aim.as_ref().and_then(|aim| aim()).or_else(|| Some(cue?.caller.clone()));
        let leader = leader.filter(|_| self.rng.f64() < LEADER_SHARE);
        // Prefer nodes that were available in the previous turn, and among those the leader.
        nodes.sort_by_key(|node| (away.contains(node), Some(node) != leader.as_ref()));
        *away = nodes[..self.absences.len()].to_vec();

        let mut faults = self.absences;
        for (fault, node) in faults.iter_mut().zip(&*away) {
            fault.victim = Victim::Isolated(node.clone());
        }

        if let Some((restart, mut fault)) = self.restart {
            let index = if matches!(restart, Restart::Leaving) { 0 } else { away.len() };
            fault.victim = Victim::Host(nodes[index].clone());
            if matches!(restart, Restart::StayingAtWork) {
                fault.disk_wait = Some(DiskWait::new(Moment::Unsynced, LONGEST_TURN));
            }
            faults.push(fault);
        }

        for fault in &mut faults {
            fault.cue = cue.cloned();
        }
        faults
    }
}

impl Onset {
    /// Waits for the onset event. The caller in the returned cue is the apparent leader.
    async fn wait(mut self, sim: &Sim, away: &[Host]) -> Cue {
        // The most recent reply to a client.
        let mut reply = None::<Cue>;
        // The node that answered the most recent successful operation.
        let mut leader = None;
        let writes_at = |cue: &Cue, leader: Option<&Host>| {
            leader == Some(&cue.server) && sim.world.activity.lock().writers.contains(&cue.caller.id)
        };

        sim.next_action(|action| match (action, self) {
            (Action::Received(message), _) => {
                let cue = Cue::of(sim, action)?;
                if !cue.caller.is_client() {
                    let Self::Election(skips) = self else { return None };
                    let activity = sim.world.activity.lock();
                    let is_counted = activity.is_rare(message.topic())
                        && (message.is_reply || !activity.have_nodes_replied);
                    if !is_counted || away.contains(&cue.caller) || away.contains(&cue.server) {
                        return None;
                    }
                    self = Self::Election(skips.saturating_sub(1));
                    return (skips == 0).then_some(cue);
                }

                if message.is_reply {
                    reply = Some(cue.at_server());
                    return None;
                }
                (self == Self::Writing && writes_at(&cue, leader.as_ref())).then(|| cue.at_server())
            }
            (Action::Sent(message), Self::Answering) if message.is_reply => {
                Cue::of(sim, action).filter(|cue| writes_at(cue, leader.as_ref())).map(Cue::at_server)
            }
            (Action::Returned { .. }, Self::Writing | Self::Answering) => {
                leader = reply.as_ref().map(|cue| cue.server.clone());
                None
            }
            (Action::Returned { is_write: true }, Self::Read) => {
                self = Self::Served;
                None
            }
            (Action::Returned { is_write }, _) => reply.clone().filter(|_| *is_write || self == Self::Served),
            (Action::Sent(_) | Action::Stored(_), _) => None,
        })
        .await
    }
}
