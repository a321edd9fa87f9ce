// Tests for the recipes in `leader.md`.

use crate::harness::{self, Cluster, Fault, History, Place};

recipe!("leader.md#the-members");
recipe!("leader.md#the-client");

/// The time within which a client must be served again after its leader fails.
const ELECTION_TIME: Duration = Duration::from_secs(2);

type Disks = [Arc<Mutex<Disk>>; 3];

async fn start(place: Place) -> (Cluster, Disks) {
    let disks = Disks::default();
    let own_disks = disks.clone();
    let cluster = Cluster::running(
        3,
        place,
        Box::new(move |node| {
            let disk = own_disks[node.id().get() as usize - 1].clone();
            Box::pin(async { run(node, disk).await })
        }),
    );
    (cluster.await, disks)
}

/// Returns the ballot of the most recent leader.
fn ballot(disks: &Disks) -> Ballot {
    disks.iter().map(|disk| disk.lock().unwrap().accepted.ballot).max().unwrap()
}

#[test]
fn operations_fail_only_when_leader_is_lost() {
    harness::run(async |place| {
        let (mut cluster, disks) = start(place).await;
        // Use so many callers that some would time out if the leader served them one at a time.
        cluster.crowd_size = 200;
        // Allow for extra tasks, because each member opens streams for its order key when it first campaigns.
        cluster.spare_tasks = 40;

        let nodes = &cluster.nodes;
        let history = &History::default();
        for outage in cluster.outages() {
            let before = ballot(&disks);
            let new_client = || {
                let mut leader = before.leader.unwrap();
                async move |number| {
                    history.write(number, execute(nodes, &mut leader, Op::Write(number))).await?;
                    Ok(history.read(execute(nodes, &mut leader, Op::Read)).await?)
                }
            };

            let report = cluster.run_during(outage, new_client).await;
            if outage.hits(before.leader.unwrap().get()) {
                report.assert_at_most(1, ELECTION_TIME);
            } else {
                report.assert_unaffected();
            }

            assert!(outage.fault.is_some() || ballot(&disks) == before, "client load caused an election");
        }
    });
}

#[test]
fn client_that_drops_its_calls_fails_over_from_hung_leader() {
    harness::run(async |place| {
        let (cluster, disks) = start(place).await;
        let mut leader = ballot(&disks).leader.unwrap();
        cluster.set_fault(Some((Fault::Hung, leader.get()))).await;

        let give_up_at = Instant::now() + ELECTION_TIME;
        while !matches!(
            tokio::time::timeout(HEARTBEAT, execute(&cluster.nodes, &mut leader, Op::Read)).await,
            Ok(Ok(_))
        ) {
            assert!(Instant::now() < give_up_at, "{place:?}: the client did not find the new leader");
        }
    });
}
