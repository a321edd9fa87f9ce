//! A register with a leader that serves reads under a lease. Each run can enable one planted liveness or
//! failover bug.
//!
//! Its timeouts are longer than any random fault, so only an outage causes a failover.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use gorums::testing::sim::{Sim, elapsed, random};
use gorums::{Code, Configuration, Server, Status, quorum};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::workload;
use crate::abd::Op;

const HEARTBEAT: Duration = Duration::from_millis(500);
const LEASE: Duration = Duration::from_secs(9);
/// A node neither campaigns nor votes for a new leader until the old one has been silent for this long. This
/// must be longer than `LEASE`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    CommitNeedsAllNodes,
    ElectionNeedsAllNodes,
    /// The leader calls its followers in sequence under one deadline, so a silent follower starves the rest.
    SequentialReplication,
    /// A client switches nodes when it is rejected, but not when its node is unreachable.
    ClientStaysWithDeadLeader,
    /// A node does not restart its election timer after a campaign.
    CampaignsOnlyOnce,
    LeaseNeverExpires,
    LeaseOutlastsElectionTimeout,
    /// The leader measures its lease in heartbeats, which stop while it is paused.
    LeaseCountsTicks,
}

pub const LIVENESS_BUGS: &[Bug] = &[
    Bug::CommitNeedsAllNodes,
    Bug::ElectionNeedsAllNodes,
    Bug::SequentialReplication,
    Bug::ClientStaysWithDeadLeader,
    Bug::CampaignsOnlyOnce,
];
pub const LEASE_BUGS: &[Bug] =
    &[Bug::LeaseNeverExpires, Bug::LeaseOutlastsElectionTimeout, Bug::LeaseCountsTicks];

pub async fn script(sim: Sim, bug: Option<Bug>) {
    for id in 1..=3 {
        let local = Arc::new(Mutex::new(Local { promised: (Duration::ZERO, 1), ..Local::default() }));
        sim.node(id, async move |host| {
            let nodes = host.configuration().timeout(CALL_TIMEOUT).connect_lazy()?;
            let replica = Arc::new(Replica { id, nodes, local: local.clone(), bug });
            replica.local().leadership = None;
            tokio::spawn(replica.clone().tick());
            host.serve(Server::builder().add_service(LeasedServer::from_arc(replica))).await
        });
    }

    sim.workload(workload().tolerates(1), async move |client| {
        let nodes = client.host().configuration().timeout(2 * CALL_TIMEOUT).connect_lazy()?;
        let mut leader = 0;

        let execute = async |op| {
            let write = if let Op::Write(value) = op { Some(value) } else { None };
            nodes.nodes()[leader].execute(write).await.inspect_err(|error| {
                let is_rejected =
                    error.status().is_some_and(|status| status.code() == Code::FailedPrecondition);
                if is_rejected || bug != Some(Bug::ClientStaysWithDeadLeader) {
                    leader = (leader + 1) % nodes.len();
                }
            })
        };
        client.run(execute).await
    })
    .await;
}

/// The time at which a campaign started, and the candidate's id.
type Ballot = (Duration, u32);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct State {
    ballot: Ballot,
    index: u64,
    value: u64,
}

#[gorums::service(package = "planted", codec = "postcard")]
trait Leased {
    #[rpc(concurrent)]
    async fn execute(&self, write: Option<u64>) -> Result<u64, Status>;

    #[quorumcall(idempotent)]
    async fn prepare(&self, ballot: Ballot) -> Result<State, Status>;

    /// Replicates the leader's state. This also serves as the heartbeat.
    #[quorumcall(idempotent)]
    async fn accept(&self, state: State) -> Result<(), Status>;
}

/// A node's state. Everything except `leadership` survives a crash.
#[derive(Default)]
struct Local {
    promised: Ballot,
    accepted: State,
    last_heartbeat: Duration,
    leadership: Option<Leadership>,
}

#[derive(Clone, Copy)]
struct Leadership {
    proposed: State,
    committed: State,
    lease_start: Duration,
    ticks_since_renewal: u32,
}

struct Replica {
    id: u32,
    nodes: Configuration,
    local: Arc<Mutex<Local>>,
    bug: Option<Bug>,
}

impl Replica {
    fn local(&self) -> MutexGuard<'_, Local> {
        self.local.lock().unwrap()
    }

    /// Runs `act` if this node is the leader. Steps down first if the lease has expired.
    fn as_leader<T>(&self, act: impl FnOnce(&mut Leadership) -> T) -> Result<T, Status> {
        let mut local = self.local();
        local.leadership.take_if(|leadership| match self.bug {
            Some(Bug::LeaseNeverExpires) => false,
            Some(Bug::LeaseOutlastsElectionTimeout) => elapsed() > leadership.lease_start + 2 * LEASE,
            Some(Bug::LeaseCountsTicks) => {
                (HEARTBEAT + CALL_TIMEOUT) * leadership.ticks_since_renewal > LEASE
            }
            _ => elapsed() > leadership.lease_start + LEASE,
        });

        local.leadership.as_mut().map(act).ok_or_else(|| Status::failed_precondition("not the leader"))
    }

    async fn tick(self: Arc<Self>) {
        let mut has_campaigned = false;
        loop {
            let proposed = self.as_leader(|leadership| {
                leadership.ticks_since_renewal += 1;
                leadership.proposed
            });

            // A failed heartbeat or campaign is repeated at the next tick.
            if let Ok(state) = proposed {
                let _ = self.commit(state).await;
            } else if self.may_elect(self.id) && !(has_campaigned && self.bug == Some(Bug::CampaignsOnlyOnce))
            {
                has_campaigned = true;
                sleep(Duration::from_millis(random(1..200))).await;
                let _ = self.campaign().await;
            }
            sleep(HEARTBEAT).await;
        }
    }

    fn may_elect(&self, candidate: u32) -> bool {
        let local = self.local();
        let (_, leader) = local.promised;
        leader == candidate || elapsed() > local.last_heartbeat + ELECTION_TIMEOUT
    }

    async fn campaign(&self) -> Result<(), Status> {
        let ballot = (elapsed(), self.id);

        if self.bug == Some(Bug::ElectionNeedsAllNodes) {
            self.nodes.prepare(ballot).all().await?;
        }
        let newest = self.nodes.prepare(ballot).decide(quorum::newest(|state: &State| *state)).await?.value;

        let state = State { ballot, ..newest };
        self.replicate(state).await?;

        self.local().leadership = Some(Leadership {
            proposed: state,
            committed: state,
            lease_start: ballot.0,
            ticks_since_renewal: 1,
        });
        Ok(())
    }

    /// Replicates a state, which also renews the lease.
    async fn commit(&self, state: State) -> Result<(), Status> {
        let start = elapsed();
        self.replicate(state).await?;
        self.as_leader(|leadership| {
            leadership.committed = leadership.committed.max(state);
            leadership.lease_start = leadership.lease_start.max(start);
            leadership.ticks_since_renewal = 1;
        })
    }

    async fn replicate(&self, state: State) -> Result<(), Status> {
        let in_sequence = async {
            let mut accepted = 0;
            for node in &self.nodes {
                accepted += usize::from(node.accept(state).await.is_ok());
            }
            accepted
        };

        match self.bug {
            Some(Bug::CommitNeedsAllNodes) => Ok(self.nodes.accept(state).all().await?),
            Some(Bug::SequentialReplication) => match timeout(CALL_TIMEOUT, in_sequence).await {
                Ok(2..) => Ok(()),
                _ => Err(Status::unavailable("no majority")),
            },
            _ => Ok(self.nodes.accept(state).majority().await?),
        }
    }

    fn promise(&self, ballot: Ballot) -> Result<MutexGuard<'_, Local>, Status> {
        let mut local = self.local();
        if ballot < local.promised {
            return Err(Status::aborted("the ballot is outdated"));
        }

        local.promised = ballot;
        local.leadership.take_if(|leadership| leadership.proposed.ballot < ballot);
        Ok(local)
    }
}

impl Leased for Replica {
    async fn execute(&self, write: Option<u64>) -> Result<u64, Status> {
        let Some(value) = write else { return self.as_leader(|leadership| leadership.committed.value) };

        let state = self.as_leader(|Leadership { proposed, .. }| {
            *proposed = State { index: proposed.index + 1, value, ..*proposed };
            *proposed
        })?;
        self.commit(state).await.map(|()| value).map_err(|_| Status::unknown("a minority may have the write"))
    }

    async fn prepare(&self, ballot: Ballot) -> Result<State, Status> {
        if !self.may_elect(ballot.1) {
            return Err(Status::aborted("another node may hold the lease"));
        }
        Ok(self.promise(ballot)?.accepted)
    }

    async fn accept(&self, state: State) -> Result<(), Status> {
        let mut local = self.promise(state.ballot)?;
        local.accepted = local.accepted.max(state);
        local.last_heartbeat = elapsed();
        Ok(())
    }
}
