//! Tests the replicated log.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use gorums::{Server, Status};
use protocols::log::{BATCH, BATCH_BYTES, LONG_PAUSE, Leader, MAX_ENTRY_BYTES, Replica, ReplicationServer};
use test_support::Log;
use tokio::time::sleep;
use tracing::Level;

use crate::harness::{self, Cluster, Fault, LASTING_FAULTS, Outcome, Place, REQUESTS_PER_SECOND};

#[test]
fn entries_are_committed_and_all_replicas_catch_up() {
    harness::run(async |place| {
        let (cluster, replicas) = start(place).await;
        let leader = Leader::start(&cluster.nodes);
        let write = async |number: u64| Ok(checked_write(&leader, &replicas, &number.to_string()).await?);

        for outage in cluster.outages() {
            cluster.run_during(outage, || &write).await.assert_unaffected();

            let entries = leader.log().entries.clone();
            for replica in &replicas {
                let log = replica.log();
                assert_eq!(log.entries, entries);
                assert_eq!(log.commit, entries.len());
            }
        }
    });
}

async fn start(place: Place) -> (Cluster, [Arc<Replica>; 3]) {
    let replicas: [Arc<Replica>; 3] = Default::default();
    let served = replicas.clone();
    let cluster = Cluster::serving(3, place, move |node, index| {
        node.add_service(ReplicationServer::from_arc(served[index].clone()))
    });
    (cluster.await, replicas)
}

/// Writes an entry, and checks that a majority stores it if the leader acknowledges it.
async fn checked_write(leader: &Leader, replicas: &[Arc<Replica>], entry: &str) -> Result<(), Status> {
    let index = leader.write(entry.to_owned()).await?;

    let has_entry =
        |replica: &&Arc<Replica>| replica.log().entries.get(index).is_some_and(|stored| stored == entry);
    let holders = replicas.iter().filter(has_entry).count();
    assert!(holders >= 2, "{entry:?} was acknowledged, but {holders} replicas have it");
    Ok(())
}

#[test]
fn restarted_leader_does_not_acknowledge_lost_writes() {
    harness::run(async |place| {
        let (cluster, replicas) = start(place).await;
        let before = Leader::start(&cluster.nodes);
        checked_write(&before, &replicas, "before").await.unwrap();

        let after = Leader::start(&cluster.nodes);
        let error = checked_write(&after, &replicas, "after").await.unwrap_err();

        assert!(error.message().contains("a different log"), "{error}");
    });
}

#[test]
fn only_one_of_two_concurrent_leaders_commits() {
    harness::run(async |place| {
        let (cluster, replicas) = start(place).await;
        let first = Leader::start(&cluster.nodes);
        let second = Leader::start(&cluster.nodes);

        let first_write = checked_write(&first, &replicas, "first");
        let second_write = checked_write(&second, &replicas, "second");
        let results = tokio::join!(first_write, second_write);

        assert_ne!(results.0.is_ok(), results.1.is_ok(), "{results:?}");
    });
}

#[test]
fn healthy_replicas_learn_the_last_commit() {
    harness::run_as_client(async |place| {
        let (cluster, replicas) = start(place).await;
        let leader = Leader::start(&cluster.nodes);
        let write = async |number: u64| Ok(leader.write(number.to_string()).await.map(drop)?);

        for fault in LASTING_FAULTS {
            cluster.run_then_idle(fault, 1, &write).await.assert_unaffected();

            let entries = leader.log().entries.clone();
            for replica in &replicas[1..] {
                let log = replica.log();
                assert_eq!(log.entries, entries, "{fault:?}");
                assert_eq!(log.commit, entries.len(), "{fault:?}");
            }
        }
    });
}

#[test]
fn overload_is_rejected_instead_of_piling_up() {
    const SECONDS: usize = 40;
    const CAPACITY: usize = REQUESTS_PER_SECOND as usize * BATCH;

    harness::run_as_client(async |place| {
        let (cluster, _) = start(place).await;
        let leader = Leader::start(&cluster.nodes);
        cluster.set_fault(Some((Fault::AllBusy, 0))).await;

        // An admitted write stays in the log, even though its caller does not wait.
        let mut rejected = 0;
        for _ in 0..SECONDS {
            for result in (0..2 * CAPACITY).filter_map(|_| leader.write(String::new()).now_or_never()) {
                assert_eq!(result.unwrap_err().code(), gorums::Code::ResourceExhausted);
                rejected += 1;
            }
            sleep(Duration::from_secs(1)).await;
        }

        let log = leader.log();
        assert!(rejected > 0, "{} entries are waiting", log.entries.len() - log.commit);
        assert_eq!(log.entries.len(), 2 * CAPACITY * SECONDS - rejected);
        assert!(log.commit >= CAPACITY * SECONDS * 9 / 10, "only {} entries were committed", log.commit);
    });
}

#[tokio::test(start_paused = true)]
async fn handles_large_entries_and_permanent_errors() -> Outcome {
    let (log, _guard) = Log::capture(Level::WARN);
    let disks: [Arc<Replica>; 3] = Default::default();
    let limit = Arc::new(Mutex::new(4 << 20));
    let served = disks.clone();
    let next_limit = limit.clone();
    let mut cluster = gorums::testing::Cluster::in_memory(3, move |id| {
        let replica = ReplicationServer::from_arc(served[id.get() as usize - 1].clone());
        Server::builder().max_message_size(*next_limit.lock().unwrap()).add_service(replica)
    })
    .await;

    let nodes = cluster.configuration();
    let leader = Leader::start(&nodes);
    let write = |len| leader.write("x".repeat(len));

    let sizes = [BATCH_BYTES - 1, MAX_ENTRY_BYTES, 0, 1 << 20, 1 << 20];
    futures_util::future::try_join_all(sizes.map(write)).await?;
    assert_eq!(write(MAX_ENTRY_BYTES + 1).await.unwrap_err().code(), gorums::Code::OutOfRange);

    // Restart replicas with a message size limit that is too small: first one, then a majority.
    *limit.lock().unwrap() = 1 << 10;
    sleep(LONG_PAUSE).await;
    cluster.restart(3).await;
    write(2 << 10).await?;
    sleep(3 * LONG_PAUSE).await;
    let lines = log.take_lines("cannot replicate");
    let reports = lines.iter().filter(|line| line.contains("max_message_size")).count();
    assert!((1..=4).contains(&reports), "{lines:#?}");

    cluster.restart(2).await;
    assert!(write(2 << 10).await.unwrap_err().message().contains("max_message_size"));

    // Once the limit is raised again, all replicas catch up.
    *limit.lock().unwrap() = 4 << 20;
    cluster.restart(2).await;
    cluster.restart(3).await;
    sleep(2 * LONG_PAUSE).await;
    assert!(disks.iter().all(|disk| disk.log().commit == sizes.len() + 2));
    write(1).await?;

    nodes.close().await;
    assert!(write(1).await.unwrap_err().message().contains("closed"));
    Ok(())
}
