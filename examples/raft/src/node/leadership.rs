//! Tracks who the leader is, and whether it is confirmed. openraft leaves that check to its user.
//!
//! A leader that is cut off from its followers keeps acting as the leader until it learns of a newer one.
//! Here, it counts as the leader only while it holds a *lease*: a quorum has acknowledged it within its
//! election timeout, and their [promises](Promises) are in force.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::network::{Peers, Promises};
use crate::node::breaker::Leader;
use crate::proto::LeaderHint;
pub use crate::role::Leadership;
use crate::storage::Raft;
use crate::types::{Id, Types};

impl Leadership {
    /// Returns the leader, if it is known and is another node.
    pub fn other(&self) -> Option<(Leader, &LeaderHint)> {
        match self {
            Self::Following { leader: Some(hint), .. } => {
                Some((Leader { id: hint.node, term: hint.term }, hint))
            }
            _ => None,
        }
    }
}

/// The information about a node's role at one point in time.
#[derive(Clone, Debug)]
struct Facts {
    /// The term in which this node was elected, if it is the leader.
    elected: Option<u64>,
    /// When a quorum last acknowledged this node.
    acknowledged: Option<Instant>,
    /// When the followers' promises expire.
    promised: Option<Instant>,
    alone: bool,
    term: u64,
    leader: Option<LeaderHint>,
}

/// Derives [`Leadership`] from [`Facts`]. It keeps state only to count epochs.
#[derive(Debug)]
struct Judge {
    timeout: Duration,
    epochs: u64,
    last: Leadership,
}

impl Judge {
    /// Returns the current leadership and, if it depends on a lease, the time at which that lease expires.
    fn judge(&mut self, facts: Facts, now: Instant) -> (Leadership, Option<Instant>) {
        let Facts { elected, acknowledged, promised, alone, term, leader } = facts;
        let confirmed_until = acknowledged.map(|at| at + self.timeout).min(promised);

        let (leadership, until) = match elected {
            None => (Leadership::Following { leader, term }, None),
            Some(term) if alone || confirmed_until.is_some_and(|until| now < until) => {
                let leading = |epoch| Leadership::Leading { term, epoch };
                if self.last != leading(self.epochs) {
                    self.epochs += 1;
                }
                (leading(self.epochs), confirmed_until.filter(|_| !alone))
            }
            Some(term) => (Leadership::Unconfirmed { term }, None),
        };

        self.last = leadership.clone();
        (leadership, until)
    }
}

/// Publishes leadership changes until the engine stops.
pub(crate) async fn observe(
    raft: Raft,
    peers: Arc<Peers>,
    timeout: Duration,
    leadership: watch::Sender<Leadership>,
) {
    let mut metrics = raft.metrics();
    let last = leadership.borrow().clone();
    let mut judge = Judge { timeout, epochs: 0, last };

    loop {
        let facts = facts(&metrics.borrow_watched(), &peers.promises);
        let (current, until) = judge.judge(facts, Instant::now());
        leadership.send_if_modified(|known| {
            let changed = *known != current;
            if changed {
                tracing::info!("{}", describe(&current));
                *known = current;
            }
            changed
        });

        let expires = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { break },
            () = expires => {}
        }
    }

    let term = leadership.borrow().term();
    leadership.send_replace(Leadership::Following { leader: None, term });
}

/// Returns whether this node is the elected leader and its engine is running.
pub(crate) fn leads(metrics: &RaftMetrics<Types>) -> bool {
    metrics.state == ServerState::Leader && metrics.vote.committed && metrics.running_state.is_ok()
}

/// Returns whether this node is the only voter, and therefore needs no confirmation.
pub(crate) fn is_alone(metrics: &RaftMetrics<Types>) -> bool {
    // Avoid `voter_ids`, which builds a set, because this runs on every heartbeat.
    metrics.membership_config.membership().get_joint_config().iter().flatten().all(|id| *id == metrics.id)
}

/// Returns the time until which the followers' promises to this node rule out another leader.
pub(crate) fn promised_until(metrics: &RaftMetrics<Types>, promises: &Promises) -> Option<Instant> {
    promises.expiry(metrics.vote.leader_id.term, metrics.membership_config.membership().get_joint_config())
}

fn facts(metrics: &RaftMetrics<Types>, promises: &Promises) -> Facts {
    let membership = metrics.membership_config.membership();
    let address = |id: Id| membership.get_node(&id).map(|member| member.address.clone());
    let other = metrics.current_leader.filter(|leader| *leader != metrics.id);
    let leader = other.and_then(|node| {
        Some(LeaderHint { node, address: address(node)?, term: metrics.vote.leader_id.term })
    });

    Facts {
        elected: leads(metrics).then_some(metrics.vote.leader_id.term),
        acknowledged: metrics.last_quorum_acked.and_then(|at| Instant::now().checked_sub(at.elapsed())),
        promised: promised_until(metrics, promises),
        alone: is_alone(metrics),
        term: metrics.current_term,
        leader,
    }
}

fn describe(leadership: &Leadership) -> String {
    match leadership {
        Leadership::Leading { term, .. } => format!("this node is the leader in term {term}"),
        Leadership::Unconfirmed { term } => {
            format!("this node's leadership is not confirmed by a quorum in term {term}")
        }
        Leadership::Following { leader: Some(leader), .. } => {
            format!("node {} is the leader in term {}", leader.node, leader.term)
        }
        Leadership::Following { leader: None, term } => format!("no leader is known in term {term}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn judge() -> Judge {
        Judge { timeout: TIMEOUT, epochs: 0, last: Leadership::Following { leader: None, term: 0 } }
    }

    fn elected(term: u64, acknowledged: Option<Instant>) -> Facts {
        let promised = acknowledged.map(|at| at + TIMEOUT);
        Facts { elected: Some(term), acknowledged, promised, alone: false, term, leader: None }
    }

    #[test]
    fn leadership_lasts_only_while_quorum_confirms_it() {
        let mut judge = judge();
        let start = Instant::now();

        let unconfirmed = Leadership::Unconfirmed { term: 3 };
        assert_eq!(judge.judge(elected(3, None), start), (unconfirmed.clone(), None), "not acknowledged yet");

        let leading = |epoch| Leadership::Leading { term: 3, epoch };
        let facts = elected(3, Some(start));
        let until = start + TIMEOUT;
        assert_eq!(judge.judge(facts.clone(), start), (leading(1), Some(until)));

        let just_before = until - Duration::from_nanos(1);
        assert_eq!(judge.judge(facts.clone(), just_before), (leading(1), Some(until)));
        assert_eq!(judge.judge(facts, until), (unconfirmed, None), "the lease should have expired");

        assert_eq!(
            judge.judge(elected(3, Some(until)), until).0,
            leading(2),
            "a new confirmation should start a new epoch"
        );
        assert_eq!(judge.judge(elected(5, Some(until)), until).0, Leadership::Leading { term: 5, epoch: 3 });
    }

    #[test]
    fn sole_voter_needs_no_confirmation() {
        let now = Instant::now();
        let facts = Facts { alone: true, ..elected(1, None) };
        assert_eq!(judge().judge(facts, now), (Leadership::Leading { term: 1, epoch: 1 }, None));
    }

    #[test]
    fn follower_reports_its_leader() {
        let leader = Some(LeaderHint { node: 2, address: "b:1".into(), term: 4 });
        let facts = Facts { elected: None, leader: leader.clone(), ..elected(4, None) };

        let (leadership, until) = judge().judge(facts, Instant::now());

        assert_eq!(leadership, Leadership::Following { leader, term: 4 });
        assert_eq!(until, None);
        assert_eq!(leadership.other().unwrap().0, Leader { id: 2, term: 4 });
    }
}
