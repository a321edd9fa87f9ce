//! A burst in which several hosts crash while they have unsynced data.
//!
//! Replication hides most damage to a single disk. A blackout therefore hits many hosts at nearly the same
//! time, either in the middle of their writes, or just after a client's operation has succeeded.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{OptionFuture, join, join_all};
use tokio::time::timeout;

use super::draw::{outage, weighted};
use super::fault::{Fault, Victim};
use super::kind::FaultKind;
use super::trigger::Cue;
use super::{Nemesis, Target};
use crate::testing::sim::activity::Action;
use crate::testing::sim::disk::Unsynced;
use crate::testing::sim::file::File;
use crate::testing::sim::host::{Crash, Host};
use crate::testing::sim::script::Sim;

/// The length of a blackout, which allows for a few workload writes and a restart.
pub(super) const LENGTH: Duration = Duration::from_secs(1);
/// Weighted choices for the fraction of a run that is filled with blackouts. Some protocols need longer
/// pauses between blackouts to elect a leader.
pub(super) const TIME_SHARES: [(u32, f64); 4] = [(1, 0.0), (1, 0.3), (2, 0.6), (2, 1.0)];
const PATTERNS: [(u32, Pattern); 4] =
    [(3, Pattern::MidWrite), (1, Pattern::MidRecovery), (3, Pattern::AfterSuccess), (2, Pattern::PageCache)];
/// Weighted choices for the number of writes to skip before a crash. Skipping lets a crash hit the second
/// step of an update.
const SKIPS: [(u32, usize); 3] = [(4, 0), (1, 1), (1, 2)];
/// The probability that a host is spared from the mid-write crashes.
const SPARED_SHARE: f64 = 0.15;
/// The probability that all hosts suffer the same damage. Independent draws would rarely damage a whole
/// quorum.
const SAME_DAMAGE_SHARE: f64 = 0.7;
/// The probability that a power cut waits for a successful write, rather than for any successful operation.
const AFTER_WRITE_SHARE: f64 = 0.6;

#[derive(Clone, Copy, PartialEq)]
enum Pattern {
    /// Each host loses its page cache in the middle of a write.
    MidWrite,
    /// Each host crashes mid-write twice, so that the second crash hits the writes that repair the first.
    MidRecovery,
    /// All hosts lose their page caches when an operation succeeds while data is still unsynced.
    AfterSuccess,
    /// Each process dies in the middle of a write. If an operation succeeds before that write is synced, the
    /// page caches are lost.
    PageCache,
}

pub(super) struct Blackout {
    /// For each host, the sequence of crashes that interrupt its writes.
    interruptions: Vec<Vec<Fault>>,
    /// The kind of write that an interruption waits for, and how many of those writes to skip first.
    moment: (Unsynced, usize),
    power_cut: Option<PowerCut>,
}

/// Crashes all hosts together when an operation succeeds.
struct PowerCut {
    /// Each host and its crash, in random order.
    crashes: Vec<(Host, Fault)>,
    /// The unsynced data that the power cut waits for.
    unsynced: Unsynced,
    /// The minimum number of hosts that must have unsynced data.
    min_hosts: usize,
    /// Whether blocking jobs that have not run yet count as unsynced data.
    counts_jobs: bool,
    waits_for_write: bool,
    /// The downtime for the minority of hosts that stays down, so that their copies cannot repair the data
    /// loss.
    absence: Duration,
}

impl Blackout {
    /// Draws a blackout in which no host stays down for longer than `longest`. Returns `None` if the nemesis
    /// may not crash hosts.
    pub(super) fn draw(rng: &mut Rng, targets: &[Target], longest: Duration) -> Option<Self> {
        let [crash, power] = [FaultKind::Crash, FaultKind::PowerLoss].map(|kind| Target::find(targets, kind));
        let losses = crash
            .map(|target| (target, Crash::Machine))
            .into_iter()
            .chain(power.map(|target| (target, Crash::PowerLoss)));
        let loss = rng.choice(losses.collect::<Vec<_>>())?;

        let (loss_target, _) = loss;
        let mut hosts: Vec<_> =
            loss_target.candidates.iter().filter(|host| !host.is_client()).cloned().collect();
        rng.shuffle(&mut hosts);

        let fault = |rng: &mut Rng, (target, crash), host: &Host, duration, common_seed: Option<u64>| {
            let mut fault = Fault::new(target, Victim::Host(host.clone()), duration, rng);
            fault.crash = Some((crash, common_seed.unwrap_or_else(|| rng.u64(..))));
            fault
        };

        let pattern = *weighted(rng, &PATTERNS);
        let file = rng.bool().then(|| rng.u16(..).into());
        let kinds = match pattern {
            Pattern::MidWrite => vec![loss],
            Pattern::MidRecovery => vec![loss, loss],
            Pattern::AfterSuccess => Vec::new(),
            Pattern::PageCache => vec![(crash?, Crash::Process)],
        };

        // Half of the time, keep the hosts down for a while. After an instant restart, callers resend their
        // requests, which tends to repair the damage.
        let duration = if rng.bool() { outage(rng).min(longest / 2) } else { Duration::ZERO };
        let seeds = [(); 2].map(|()| (rng.f64() < SAME_DAMAGE_SHARE).then(|| rng.u64(..)));

        let mut interruptions = Vec::new();
        for host in &hosts {
            if rng.f64() >= SPARED_SHARE {
                interruptions.push(
                    kinds
                        .iter()
                        .zip(seeds)
                        .map(|(kind, seed)| fault(rng, *kind, host, duration, seed))
                        .collect(),
                );
            }
        }

        // Small records rarely cross a sector boundary, so half of the time, wait for a write that does and
        // can therefore be torn.
        let has_changes = if pattern != Pattern::PageCache && rng.bool() {
            File::can_tear
        } else {
            File::has_unsynced_changes
        };
        let moment = (Unsynced { file, has_changes }, *weighted(rng, &SKIPS));

        let is_inherited = pattern == Pattern::PageCache;
        let has_changes = if is_inherited { File::has_inherited_changes } else { File::has_unsynced_changes };
        let power_cut = (is_inherited || pattern == Pattern::AfterSuccess).then(|| PowerCut {
            crashes: hosts
                .iter()
                .map(|host| (host.clone(), fault(rng, loss, host, Duration::ZERO, seeds[0])))
                .collect(),
            unsynced: Unsynced { file, has_changes },
            min_hosts: rng.usize(1..=hosts.len() / 2 + 1),
            counts_jobs: !is_inherited,
            waits_for_write: rng.f64() < AFTER_WRITE_SHARE,
            absence: longest,
        });

        Some(Self { interruptions, moment, power_cut })
    }

    pub(super) fn faults_mut(&mut self) -> impl Iterator<Item = &mut Fault> {
        let together = self.power_cut.iter_mut().flat_map(|cut| &mut cut.crashes).map(|(_, fault)| fault);
        self.interruptions.iter_mut().flatten().chain(together)
    }

    /// Runs the blackout. No crash starts after `end`.
    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis, end: Duration) {
        let Self { interruptions, moment, power_cut } = self;
        let interrupt = |faults: Vec<Fault>| async move {
            for fault in faults {
                let latest = end.min(nemesis.end.saturating_sub(fault.duration));
                let Some(patience) = latest.checked_sub(sim.world.now()) else { return };
                fault.run_when_unsynced(sim, nemesis, moment, patience).await;
            }
        };

        let power_cut = OptionFuture::from(power_cut.map(|cut| cut.run(sim, nemesis, end)));
        join(join_all(interruptions.into_iter().map(interrupt)), power_cut).await;
    }
}

impl PowerCut {
    async fn run(self, sim: &Sim, nemesis: &Nemesis, end: Duration) {
        let Self { mut crashes, unsynced, min_hosts, counts_jobs, waits_for_write, absence } = self;
        let is_unsynced = |host: &Host| {
            host.with_state(|host| {
                (counts_jobs && host.disk.has_late_jobs) || host.disk.files_with(unsynced).next().is_some()
            })
        };

        // Only a workload reports successful operations. Without one, any reply counts as a success.
        let mut reply = None;
        let success = sim.next_action(|action| {
            let is_reply = matches!(action, Action::Received(message) if message.is_reply);
            if is_reply {
                reply = Some(action.clone());
            }
            let is_success = if nemesis.workload_clients.is_some() {
                matches!(action, Action::Returned { is_write } if *is_write || !waits_for_write)
            } else {
                is_reply
            };

            let is_due =
                is_success && crashes.iter().filter(|(host, _)| is_unsynced(host)).count() >= min_hosts;
            is_due.then(|| reply.as_ref().and_then(|reply| Cue::of(sim, reply)))
        });

        let Ok(cue) = timeout(end.saturating_sub(sim.world.now()), success).await else { return };

        // Hosts with unsynced data crash first, in case the budget allows only some of the crashes. A
        // minority of the hosts stays down, so that the next quorum must rely on the ones that lost data.
        crashes.sort_by_key(|(host, _)| !is_unsynced(host));
        let minority = crashes.len().saturating_sub(1) / 2;
        let remaining = nemesis.end.saturating_sub(sim.world.now());
        for (_, fault) in crashes.iter_mut().rev().take(minority) {
            fault.duration = absence.min(remaining);
        }

        let crash = |(_, mut fault): (Host, Fault)| {
            fault.cue.clone_from(&cue);
            fault.run(sim, nemesis)
        };
        join_all(crashes.into_iter().map(crash)).await;
    }
}
