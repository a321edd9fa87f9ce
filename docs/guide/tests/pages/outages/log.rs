// Tests for the recipe in `log.md`.

use guide::eprintln;

use crate::harness::{self, Cluster, Place};

recipe!("log.md#implementation");

#[test]
fn entries_are_committed_and_all_replicas_catch_up() {
    harness::run(async |place| {
        let (cluster, replicas) = start_replicas(place).await;
        let leader = Leader::start(&cluster.nodes, 1);
        let write = async |number: u64| Ok(checked_write(&leader, &replicas, &number.to_string()).await?);

        for outage in cluster.outages() {
            cluster.run_during(outage, || &write).await.assert_unaffected();

            let entries = leader.log.lock().unwrap().entries.clone();
            for replica in &replicas {
                let log = replica.0.lock().unwrap();
                assert_eq!(log.entries, entries);
                assert_eq!(log.commit, entries.len());
            }
        }
    });
}

async fn start_replicas(place: Place) -> (Cluster, [Arc<Replica>; 3]) {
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

    let has_entry = |replica: &&Arc<Replica>| {
        replica.0.lock().unwrap().entries.get(index).is_some_and(|stored| stored == entry)
    };
    let holders = replicas.iter().filter(has_entry).count();
    assert!(holders >= 2, "{entry:?} was acknowledged, but {holders} replicas have it");
    Ok(())
}

#[test]
fn restarted_leader_does_not_acknowledge_lost_writes() {
    harness::run(async |place| {
        let (cluster, replicas) = start_replicas(place).await;
        let before = Leader::start(&cluster.nodes, 1);
        checked_write(&before, &replicas, "before").await.unwrap();

        let after = Leader::start(&cluster.nodes, 2);
        let error = checked_write(&after, &replicas, "after").await.unwrap_err();

        assert!(error.message().contains("a different log"), "{error}");
    });
}

#[test]
fn only_one_of_two_concurrent_leaders_commits() {
    harness::run(async |place| {
        let (cluster, replicas) = start_replicas(place).await;
        let first = Leader::start(&cluster.nodes, 1);
        let second = Leader::start(&cluster.nodes, 2);

        let first_write = checked_write(&first, &replicas, "first");
        let second_write = checked_write(&second, &replicas, "second");
        let results = tokio::join!(first_write, second_write);

        assert_ne!(results.0.is_ok(), results.1.is_ok(), "{results:?}");
    });
}
