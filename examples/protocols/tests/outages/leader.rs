//! Tests the leader-based protocol.

use std::time::Duration;

use gorums::Versioned;
use gorums::testing::Network;
use gorums::{Configuration, NodeId, System};
use protocols::leader::{Ballot, Client, Disk, HEARTBEAT, Op, State, run};
use tokio::time::{Instant, sleep};

use crate::harness::{self, Cluster, Fault, History, LASTING_FAULTS, Place, REQUESTS_PER_SECOND, SHORT};

/// The latency of an operation whose first attempt goes to an unresponsive member.
const ONE_FAILOVER: Duration = Duration::from_secs(1);
/// The time within which a client must be served again after its leader fails.
const ELECTION_TIME: Duration = Duration::from_secs(2);

type Disks = [Disk; 3];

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

/// Returns a client that tries `first` first.
fn client_at(nodes: &Configuration, first: NodeId) -> Client {
    Client::new(nodes.sorted_by(|node| node.id() != first))
}

fn latest(disks: &Disks) -> State {
    disks.iter().map(Disk::accepted).max_by_key(State::version).unwrap()
}

/// Returns the ballot of the most recent leader.
fn ballot(disks: &Disks) -> Ballot {
    latest(disks).ballot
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
                let client = client_at(nodes, before.leader.unwrap());
                async move |number| {
                    history.write(number, client.execute(Op::Write(number))).await?;
                    Ok(history.read(client.execute(Op::Read)).await?)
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
        let leader = ballot(&disks).leader.unwrap();
        let client = client_at(&cluster.nodes, leader);
        cluster.set_fault(Some((Fault::Hung, leader.get()))).await;

        let give_up_at = Instant::now() + ELECTION_TIME;
        while !matches!(tokio::time::timeout(HEARTBEAT, client.execute(Op::Read)).await, Ok(Ok(_))) {
            assert!(Instant::now() < give_up_at, "{place:?}: the client did not find the new leader");
        }
    });
}

/// Injects each lasting fault into the member that `choose` returns for the current leader.
fn check_lasting_faults(choose: fn(u32) -> u32) {
    harness::run_as_client(async |place| {
        let (cluster, disks) = start(place).await;
        let history = History::default();

        for fault in LASTING_FAULTS {
            cluster.heal().await;
            let leader = ballot(&disks).leader.unwrap();
            let client = client_at(&cluster.nodes, leader);
            let victim = choose(leader.get());
            let write_and_read = async |number| {
                history.write(number, client.execute(Op::Write(number))).await?;
                Ok(history.read(client.execute(Op::Read)).await?)
            };

            // The first write may go to the faulty leader.
            cluster.run_then_idle(fault, victim, write_and_read).await.assert_at_most(1, ONE_FAILOVER);

            let value = latest(&disks).value;
            for (id, disk) in (1..).zip(&disks).filter(|(id, _)| *id != victim) {
                assert_eq!(disk.accepted().value, value, "{fault:?}: member {id} is behind");
            }
        }
    });
}

#[test]
fn faulty_leader_is_replaced() {
    check_lasting_faults(|leader| leader);
}

#[test]
fn faulty_follower_does_not_disrupt_the_majority() {
    check_lasting_faults(|leader| leader % 3 + 1);
}

#[test]
fn local_client_does_not_make_an_unreachable_member_the_leader() {
    harness::run(async |place| {
        let (cluster, disks) = start(place).await;
        cluster.set_fault(Some((Fault::CannotBeDialled, 3))).await;
        sleep(ONE_FAILOVER).await;

        // As a member, the client runs in member 3's process, so it can still reach that member.
        let unreachable = cluster.nodes.nodes()[2].id();
        for _ in 0..100 {
            client_at(&cluster.nodes, unreachable).execute(Op::Read).await.unwrap();
            sleep(HEARTBEAT / 2).await;
        }

        assert_ne!(latest(&disks).ballot.leader, Some(unreachable));
    });
}

#[test]
fn overload_keeps_the_goodput_and_the_leader() {
    harness::run_as_client(async |place| {
        let (cluster, disks) = start(place).await;
        let ballot = latest(&disks).ballot;

        let client = client_at(&cluster.nodes, ballot.leader.unwrap());
        let write = async |number| Ok(client.execute(Op::Write(number)).await.map(drop)?);

        let goodput = cluster.overload(REQUESTS_PER_SECOND, SHORT, write).await;

        assert!(goodput >= 70, "{goodput}%");
        assert_eq!(latest(&disks).ballot, ballot);
    });
}

#[tokio::test(start_paused = true)]
async fn leader_is_elected_promptly_even_with_large_node_ids() {
    for ids in [&[1001, 1002, 1003][..], &[7, 1_000_000, 90_000], &[5]] {
        let network = Network::new();
        let members = || ids.iter().map(|id| (*id, format!("node{id}:1")));
        let builder = || Configuration::builder().connector(network.clone());
        for (id, address) in members() {
            let system = System::builder().own(id).node_map(members()).configuration(builder());
            tokio::spawn(run(system.with_incoming(network.listen(address)).unwrap(), Disk::default()));
        }

        let nodes = builder().node_map(members()).connect_lazy().unwrap();
        let result = Client::new(nodes).execute(Op::Write(1)).await;

        assert_eq!(result.unwrap(), 1, "{ids:?}");
    }
}

#[test]
fn tasks_that_share_a_client_fail_over_together() {
    harness::run_as_client(async |place| {
        let (mut cluster, disks) = start(place).await;
        cluster.spare_tasks = 40;
        let history = History::default();

        for outage in cluster.outages() {
            let leader = ballot(&disks).leader.unwrap();
            let client = client_at(&cluster.nodes, leader);
            let write_and_read = async |number| {
                history.write(number, client.execute(Op::Write(number))).await?;
                Ok(history.read(client.execute(Op::Read)).await?)
            };

            let report = cluster.run_during(outage, || &write_and_read).await;
            if outage.hits(leader.get()) {
                report.assert_at_most(1, ELECTION_TIME);
            } else {
                report.assert_unaffected();
            }
        }
    });
}
