//! Checks that the replicas of the log agree on every committed entry, and that a majority stores it.

use std::sync::Arc;
use std::time::Duration;

use gorums::testing::sim::{self, Nemesis, Simulation};
use gorums::{Configuration, Server, ServerContext, Status};
use protocols::log::{Append, BATCH, Leader, PAUSE, Replica, Replication, ReplicationServer, WINDOW};
use tokio::time::sleep;

const GAP: &str = "an append arrived after a missed one";
const DUPLICATE: &str = "an entry arrived twice";
const FAR_BEHIND: &str = "a replica was more than a window behind";
const FAULTY_TIME: Duration = Duration::from_secs(3);
/// Long enough to detect a dead connection and reconnect.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

#[test]
fn replicas_agree_and_catch_up() {
    Simulation::new().explore().seeds(12).must_reach([GAP, DUPLICATE, FAR_BEHIND]).run(async |sim| {
        // Use an even cluster size half the time, to check how the majority is rounded.
        let size: u32 = if sim::chance(0.5) { 3 } else { 4 };
        let disks: Arc<[Replica]> = (0..size).map(|_| Replica::default()).collect();
        for id in 1..=size {
            let replica = Observed { disks: disks.clone(), own: id as usize - 1 };
            sim.node(id, async move |host| {
                host.serve(Server::builder().add_service(ReplicationServer::new(replica.clone()))).await
            });
        }

        sim.client("leader", async move |host| {
            lead(&host.configuration().connect_lazy()?, &disks).await;
            Ok(())
        });

        sim.nemesis(Nemesis::during(FAULTY_TIME)).await;
    });
}

/// Writes entries during the faults, and continues until every replica has caught up. Each entry contains its
/// own index.
async fn lead(nodes: &Configuration, disks: &Arc<[Replica]>) {
    let leader = Leader::start(nodes);
    let lowest_commit = || disks.iter().map(|disk| disk.log().commit).min().unwrap();

    let mut writes = Vec::new();
    while sim::elapsed() < FAULTY_TIME || lowest_commit() + BATCH < writes.len() {
        assert!(sim::elapsed() < RECOVERY_TIME, "a replica has not caught up");
        for _ in 0..sim::random(1..8) {
            let leader = leader.clone();
            let disks = disks.clone();
            let index = writes.len();
            writes.push(tokio::spawn(async move {
                assert_eq!(leader.write(index.to_string()).await.unwrap(), index);
                assert_on_majority(&disks, index + 1);
            }));
        }
        sleep(Duration::from_millis(sim::random(1..40))).await;
    }

    while lowest_commit() < writes.len() {
        assert!(sim::elapsed() < RECOVERY_TIME, "an idle replica has not learned the commit index");
        sleep(PAUSE).await;
    }
    futures_util::future::try_join_all(writes).await.unwrap();
}

fn assert_on_majority(disks: &[Replica], len: usize) {
    let holders = disks.iter().filter(|disk| disk.log().entries.len() >= len).count();
    assert!(holders > disks.len() / 2, "only {holders} replicas have {len} committed entries");
}

/// A replica that randomly rejects some requests, and checks its log after each request that it accepts.
#[derive(Clone)]
struct Observed {
    disks: Arc<[Replica]>,
    own: usize,
}

impl Replication for Observed {
    async fn append(&self, ctx: &ServerContext, append: Append) -> Result<usize, Status> {
        if sim::elapsed() < FAULTY_TIME && sim::chance(0.05) {
            return Err(Status::resource_exhausted("busy"));
        }

        let replica = &self.disks[self.own];
        let before = replica.log().entries.len();
        let committed_before = replica.log().commit;
        for (state, is_reached) in [
            (GAP, append.first > before),
            (DUPLICATE, append.first < before && !append.entries.is_empty()),
            (FAR_BEHIND, append.commit > before + WINDOW * BATCH),
        ] {
            if is_reached {
                sim::reached(state);
            }
        }

        let len = replica.append(ctx, append).await?;
        let commit = {
            let log = replica.log();
            assert!(
                (before..len).all(|index| log.entries[index] == index.to_string()),
                "an entry is at the wrong index"
            );
            for (index, entry) in log.entries[..log.commit].iter().enumerate().skip(committed_before) {
                sim::agree(("log index", index), entry);
            }
            log.commit
        };
        assert!(commit <= len);
        assert_on_majority(&self.disks, commit);
        Ok(len)
    }
}
