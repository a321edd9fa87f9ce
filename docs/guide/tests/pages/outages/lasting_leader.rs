// Tests the recipe in `leader.md` under lasting faults and overload.

use gorums::System;
use gorums::testing::Network;

use crate::harness::{self, Cluster, Fault, History, LASTING_FAULTS, Place, REQUESTS_PER_SECOND, SHORT};

recipe!("leader.md#the-members");
recipe!("leader.md#the-client");

/// The latency of an operation whose first attempt goes to an unresponsive member.
const ONE_FAILOVER: Duration = Duration::from_secs(1);

type Disks = [Arc<Mutex<Disk>>; 3];

async fn start(place: Place) -> (Cluster, Disks) {
    let disks = Disks::default();
    let own_disks = disks.clone();
    let program = move |node: BoundSystem| -> futures_util::future::BoxFuture<'static, ()> {
        let disk = own_disks[node.id().get() as usize - 1].clone();
        Box::pin(async { run(node, disk).await })
    };
    (Cluster::running(3, place, Box::new(program)).await, disks)
}

fn latest(disks: &Disks) -> State {
    disks.iter().map(|disk| disk.lock().unwrap().accepted).max_by_key(State::version).unwrap()
}

/// Injects each lasting fault into the member that `choose` returns for the current leader.
fn check_lasting_faults(choose: fn(u32) -> u32) {
    harness::run_as_client(async |place| {
        let (cluster, disks) = start(place).await;
        let history = History::default();

        for fault in LASTING_FAULTS {
            cluster.heal().await;
            let mut leader = latest(&disks).ballot.leader.unwrap();
            let victim = choose(leader.get());
            let write_and_read = async |number| {
                history.write(number, execute(&cluster.nodes, &mut leader, Op::Write(number))).await?;
                Ok(history.read(execute(&cluster.nodes, &mut leader, Op::Read)).await?)
            };

            // The first write may go to the faulty leader.
            cluster.run_then_idle(fault, victim, write_and_read).await.assert_at_most(1, ONE_FAILOVER);

            let value = latest(&disks).value;
            for (id, disk) in (1..).zip(&disks).filter(|(id, _)| *id != victim) {
                assert_eq!(disk.lock().unwrap().accepted.value, value, "{fault:?}: member {id} is behind");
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
            execute(&cluster.nodes, &mut { unreachable }, Op::Read).await.unwrap();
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

        // The page asks clients to limit their operations in flight.
        let permits = tokio::sync::Semaphore::new(8);
        let write = async |number| {
            let _permit = permits.try_acquire()?;
            execute(&cluster.nodes, &mut ballot.leader.unwrap(), Op::Write(number)).await?;
            Ok(())
        };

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
            tokio::spawn(run(system.with_incoming(network.listen(address)).unwrap(), Arc::default()));
        }

        let nodes = builder().node_map(members()).connect_lazy().unwrap();
        let result = execute(&nodes, &mut nodes.nodes()[0].id(), Op::Write(1)).await;

        assert_eq!(result.unwrap(), 1, "{ids:?}");
    }
}
