//! A register that is written with two-phase commit and read from any single participant. Each run can enable
//! one planted bug.
//!
//! The coordinator runs one transaction at a time. It logs only its latest commit, and all later transactions
//! count as aborted.

use std::time::Duration;

use gorums::testing::sim::{File, Host, Result as SimResult, Sim, random};
use gorums::{Configuration, Node, QuorumErrorKind, Server, ServerContext, Status};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{load, open, save, workload};
use crate::abd::Op;

const COORDINATOR: u32 = 1;
const PARTICIPANTS: [u32; 2] = [2, 3];
/// How long the coordinator waits for the participants.
const TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    VoteBeforeSync,
    /// The coordinator announces a commit while its log is still being synced.
    CommitBeforeSync,
    /// A participant aborts its prepared transaction when it restarts.
    AbortAtRestart,
    /// A participant aborts its prepared transaction after twice the coordinator's timeout.
    AbortAfterTimeout,
    /// The coordinator commits unless a participant votes no before the timeout.
    SilenceCountsAsYes,
    /// After a restart, the coordinator resumes numbering from its latest commit.
    TransactionIdReused,
}

pub const BUGS: &[Bug] = &[
    Bug::VoteBeforeSync,
    Bug::CommitBeforeSync,
    Bug::AbortAtRestart,
    Bug::AbortAfterTimeout,
    Bug::SilenceCountsAsYes,
    Bug::TransactionIdReused,
];

pub async fn script(sim: Sim, bug: Option<Bug>) {
    sim.node(COORDINATOR, async move |host| Leader::run(host, bug).await);
    for id in PARTICIPANTS {
        sim.node(id, async move |host| Replica::run(host, bug).await);
    }

    sim.workload(workload(), async |client| {
        let nodes = client.host().configuration().connect_lazy()?;
        let execute = async |op| match op {
            Op::Read => nodes.node(PARTICIPANTS[random(0..2) as usize]).unwrap().read(()).await,
            Op::Write(value) => nodes.node(COORDINATOR).unwrap().write(value).await.map(|()| value),
        };
        client.run(execute).await
    })
    .await;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Transaction {
    id: u64,
    value: u64,
    /// The id of the previous committed transaction. A participant that still has an earlier transaction
    /// prepared uses this to determine its outcome.
    after: u64,
}

#[gorums::service(package = "planted", codec = "postcard")]
trait Coordinator {
    #[rpc]
    async fn write(&self, ctx: &ServerContext, value: u64) -> Result<(), Status>;

    #[rpc(idempotent)]
    async fn latest_commit(&self, ctx: &ServerContext, request: ()) -> Result<u64, Status>;
}

#[gorums::service(package = "planted", codec = "postcard")]
trait Participant {
    #[quorumcall(idempotent)]
    async fn prepare(&self, ctx: &ServerContext, transaction: Transaction) -> Result<(), Status>;

    #[multicast]
    async fn commit(&self, ctx: &ServerContext, id: u64);

    #[rpc(idempotent)]
    async fn read(&self, ctx: &ServerContext, request: ()) -> Result<u64, Status>;
}

#[derive(Default, Serialize, Deserialize)]
struct Log {
    begun: u64,
    committed: u64,
}

struct Leader {
    participants: Configuration,
    /// The id of the latest transaction. Locked while a transaction runs.
    begun: Mutex<u64>,
    log: Mutex<File>,
    bug: Option<Bug>,
}

impl Leader {
    async fn run(host: Host, bug: Option<Bug>) -> SimResult {
        let participants = host.configuration().timeout(TIMEOUT).connect_lazy()?.without([COORDINATOR]);
        let file = open(&host, "log");
        let Log { begun, committed } = load(&file);
        let begun = if bug == Some(Bug::TransactionIdReused) { committed } else { begun };

        let leader = Self { participants, begun: Mutex::new(begun), log: Mutex::new(file), bug };
        host.serve(Server::builder().add_service(CoordinatorServer::new(leader))).await
    }
}

impl Coordinator for Leader {
    async fn write(&self, _: &ServerContext, value: u64) -> Result<(), Status> {
        let mut begun = self.begun.lock().await;
        *begun += 1;
        let id = *begun;
        let Log { committed: after, .. } = load(&*self.log.lock().await);
        save(&*self.log.lock().await, &Log { begun: id, committed: after }, true).await;

        if let Err(error) = self.participants.prepare(Transaction { id, value, after }).all().await
            && (error.kind() != QuorumErrorKind::DeadlineExceeded
                || self.bug != Some(Bug::SilenceCountsAsYes))
        {
            return Err(Status::aborted("a participant has not voted yes"));
        }

        let wait_for_sync = self.bug != Some(Bug::CommitBeforeSync);
        save(&*self.log.lock().await, &Log { begun: id, committed: id }, wait_for_sync).await;

        // A participant that misses this message asks the coordinator for the outcome.
        let _ = self.participants.commit(id).send();
        Ok(())
    }

    async fn latest_commit(&self, _: &ServerContext, (): ()) -> Result<u64, Status> {
        Ok(load::<Log>(&*self.log.lock().await).committed)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    value: u64,
    /// The latest transaction that this participant has voted for.
    voted: u64,
    /// The value of the transaction in `voted`, until it is committed.
    prepared: Option<u64>,
}

impl Stored {
    fn commit(&mut self, id: u64) {
        self.value = self.prepared.take_if(|_| self.voted == id).unwrap_or(self.value);
    }
}

struct Replica {
    coordinator: Node,
    /// The replica's file, and the time of its latest vote or restart.
    file: Mutex<(File, Instant)>,
    bug: Option<Bug>,
}

impl Replica {
    async fn run(host: Host, bug: Option<Bug>) -> SimResult {
        let nodes = host.configuration().timeout(TIMEOUT).connect_lazy()?;
        let file = open(&host, "value");
        if bug == Some(Bug::AbortAtRestart) {
            save(&file, &Stored { prepared: None, ..load(&file) }, true).await;
        }

        let coordinator = nodes.node(COORDINATOR).unwrap().clone();
        let replica = Self { coordinator, file: Mutex::new((file, Instant::now())), bug };
        host.serve(Server::builder().add_service(ParticipantServer::new(replica))).await
    }
}

impl Participant for Replica {
    async fn prepare(&self, _: &ServerContext, transaction: Transaction) -> Result<(), Status> {
        let (file, voted_at) = &mut *self.file.lock().await;
        let mut stored: Stored = load(file);
        if transaction.id > stored.voted {
            stored.commit(transaction.after);
            stored.voted = transaction.id;
            stored.prepared = Some(transaction.value);
            *voted_at = Instant::now();
            save(file, &stored, self.bug != Some(Bug::VoteBeforeSync)).await;
        }
        Ok(())
    }

    async fn commit(&self, _: &ServerContext, id: u64) {
        let (file, _) = &*self.file.lock().await;
        let mut stored: Stored = load(file);
        stored.commit(id);
        save(file, &stored, true).await;
    }

    async fn read(&self, _: &ServerContext, (): ()) -> Result<u64, Status> {
        let (mut stored, waited) = {
            let (file, voted_at) = &*self.file.lock().await;
            (load::<Stored>(file), voted_at.elapsed())
        };

        let gives_up = self.bug == Some(Bug::AbortAfterTimeout) && waited > 2 * TIMEOUT;
        if stored.prepared.is_some() && !gives_up {
            let latest = self.coordinator.latest_commit(()).await?;
            if latest > stored.voted {
                return Err(Status::aborted("a later transaction has overtaken the read"));
            }
            stored.commit(latest);
        }
        Ok(stored.value)
    }
}
