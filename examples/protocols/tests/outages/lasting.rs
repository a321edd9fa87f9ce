//! Tests the classic protocols under lasting faults and overload.

use crate::harness::{
    self, Cluster, History, LASTING_FAULTS, LONG, ONE_TIMEOUT, Place, REQUESTS_PER_SECOND, SHORT,
};

mod abd {
    use std::cell::Cell;

    use futures_util::TryFutureExt;
    use protocols::abd::{Client, RegisterClient, RegisterServer, Replica};

    use super::*;

    #[test]
    fn register_stays_available_and_keeps_its_goodput() {
        harness::run_as_client(async |place| {
            let replicas: [Replica; 3] = Default::default();
            let cluster = Cluster::serving(3, place, move |node, index| {
                node.add_service(RegisterServer::new(replicas[index].clone()))
            })
            .await;

            let history = History::default();
            let latest = Cell::new(0);
            let client = |number: u64| Client::new(number as u32, cluster.nodes.clone());
            let write_and_read = async |number| {
                latest.set(number);
                history.write(number, client(number).write(number)).await?;
                Ok(history.read(client(number).read().map_ok(|tagged| tagged.value)).await?)
            };

            for fault in LASTING_FAULTS {
                cluster.run_then_idle(fault, 1, &write_and_read).await.assert_unaffected();

                for (_, reply) in cluster.nodes.without([1]).query(()).send().into_map().await {
                    assert_eq!(reply.unwrap().value, latest.get(), "{fault:?}");
                }
            }

            let write = async |number| Ok(client(number).write(number).await.map(drop)?);
            let goodput = cluster.overload(REQUESTS_PER_SECOND / 2, LONG, write).await;
            assert!(goodput >= 70, "{goodput}%");
        });
    }
}

mod paxos {
    use protocols::paxos::{AcceptorServer, Node, Proposer};

    use super::*;

    async fn start(place: Place) -> Cluster {
        let acceptors: [Node; 3] = Default::default();
        Cluster::serving(3, place, move |node, index| {
            node.add_service(AcceptorServer::new(acceptors[index].clone()))
        })
        .await
    }

    #[test]
    fn value_is_chosen_during_each_fault() {
        harness::run_as_client(async |place| {
            for fault in LASTING_FAULTS {
                let cluster = start(place).await;
                let mut proposer = Proposer::new(1, cluster.nodes.clone());
                let propose = async |own| {
                    assert_eq!(proposer.propose(own).await?, 1);
                    Ok(())
                };

                cluster.run_then_idle(fault, 1, propose).await.assert_unaffected();
            }
        });
    }

    #[test]
    fn proposers_agree_under_overload() {
        harness::run_as_client(async |place| {
            let cluster = start(place).await;
            let chosen = std::cell::OnceCell::new();
            let propose = async |number: u64| {
                let value = Proposer::new(number as u32, cluster.nodes.clone()).propose(number).await?;
                assert_eq!(*chosen.get_or_init(|| value), value, "two values were chosen");
                Ok(())
            };

            // Overlapping attempts preempt one another, so progress is required only afterwards.
            cluster.overload(REQUESTS_PER_SECOND / 2, SHORT, &propose).await;
            cluster.heal().await;

            propose(u32::MAX.into()).await.unwrap();
        });
    }
}

mod bracha {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::rc::Rc;
    use std::time::Duration;

    use protocols::bracha::{BroadcastServer, Memory, Message, Node};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
    use tokio::time::sleep;

    use super::*;

    const ORIGIN: u32 = 4;

    struct Fixture {
        cluster: Cluster,
        origin: Node,
        deliveries: Vec<UnboundedReceiver<Message>>,
        broadcasts: Cell<usize>,
    }

    impl Fixture {
        async fn start(place: Place) -> Self {
            let memories: [Memory; 4] = Default::default();
            let (senders, deliveries): (Vec<_>, Vec<_>) = (0..4).map(|_| unbounded_channel()).unzip();
            let nodes = Rc::new(RefCell::new(BTreeMap::new()));

            let started = nodes.clone();
            let cluster = Cluster::serving(4, place, move |bound, index| {
                let members = bound.configuration().clone();
                let node = Node::start(members, memories[index].clone(), senders[index].clone());
                started.borrow_mut().insert(bound.id().get(), node.clone());
                bound.add_service(BroadcastServer::new(node))
            })
            .await;

            let origin = nodes.borrow()[&ORIGIN].clone();
            Self { cluster, origin, deliveries, broadcasts: Cell::new(0) }
        }

        fn broadcast(&self, number: u64) -> harness::Outcome {
            self.origin.broadcast(Message { origin: ORIGIN, number, value: number });
            self.broadcasts.update(|count| count + 1);
            Ok(())
        }

        /// Returns the number of broadcasts that each node has not delivered.
        fn undelivered(&self) -> Vec<usize> {
            self.deliveries.iter().map(|delivered| self.broadcasts.get() - delivered.len()).collect()
        }
    }

    #[test]
    fn healthy_nodes_deliver_during_each_fault() {
        harness::run_as_client(async |place| {
            for fault in LASTING_FAULTS {
                let fixture = Fixture::start(place).await;
                let broadcast = async |number| fixture.broadcast(number);

                fixture.cluster.run_then_idle(fault, 1, broadcast).await.assert_unaffected();
                assert_eq!(fixture.undelivered()[1..], [0; 3], "{fault:?}");

                // Allow for the pause after a permanent error.
                fixture.cluster.heal().await;
                sleep(Duration::from_secs(10)).await;
                assert_eq!(fixture.undelivered(), [0; 4], "after {fault:?}");
            }
        });
    }

    #[test]
    fn busy_nodes_drain_the_backlog_of_an_overload() {
        harness::run_as_client(async |place| {
            let fixture = Fixture::start(place).await;

            // The origin sends three requests per broadcast to each node.
            let capacity = REQUESTS_PER_SECOND / 3;
            fixture.cluster.overload(capacity, SHORT, async |number| fixture.broadcast(number)).await;
            sleep(Duration::from_secs(40)).await;

            assert_eq!(fixture.undelivered(), [0; 4]);
        });
    }
}

mod commit {
    use std::cell::Cell;
    use std::io;

    use protocols::commit::{Change, Coordinator, Log, Participant, ParticipantServer, Store, TransactionId};

    use super::*;

    /// A log for a coordinator that never restarts.
    struct NoLog;

    impl Log for NoLog {
        async fn next_run(&self) -> io::Result<u64> {
            Ok(1)
        }

        async fn commits(&self) -> io::Result<Vec<TransactionId>> {
            Ok(Vec::new())
        }

        async fn insert(&self, _: TransactionId) -> io::Result<()> {
            Ok(())
        }

        async fn remove(&self, _: TransactionId) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn transactions_stay_atomic_and_keep_their_goodput() {
        harness::run_as_client(async |place| {
            let stores: [Store; 3] = Default::default();
            let served = stores.clone();
            let cluster = Cluster::serving(3, place, move |node, index| {
                node.add_service(ParticipantServer::new(served[index].clone()))
            })
            .await;
            let coordinator = Coordinator::start(1, NoLog, cluster.nodes.clone()).await.unwrap();

            let latest = Cell::new(0);
            let transact = async |number: u64| {
                latest.set(number);
                Ok(coordinator.transact(Change { key: number.to_string(), value: "x".into() }).await?)
            };

            // Transactions need the faulty participant, but must not leave the other ones locked.
            for fault in LASTING_FAULTS {
                cluster.run_then_idle(fault, 1, &transact).await.assert_ended_within(2 * ONE_TIMEOUT);

                for store in &stores[1..] {
                    assert_eq!(store.in_doubt().await.unwrap(), [], "{fault:?}");
                }
            }

            cluster.heal().await;
            let goodput = cluster.overload(REQUESTS_PER_SECOND / 2, LONG, &transact).await;
            assert!(goodput >= 70, "{goodput}%");

            cluster.heal().await;
            for key in (1..=latest.get()).map(|number| number.to_string()) {
                let values = stores.each_ref().map(|store| store.get(&key).unwrap());
                assert!(values.iter().all(|value| *value == values[0]), "key {key}: {values:?}");
            }
        });
    }
}

mod lock {
    use std::cell::Cell;
    use std::io;
    use std::sync::Arc;
    use std::time::Duration;

    use protocols::lock::{Client, Disk, Grant, Locks, LocksServer, Node};
    use tokio::time::sleep;

    use super::*;

    /// Long enough to outlast the renewals that time out at the start of an overload.
    const LEASE: Duration = Duration::from_secs(30);

    /// A disk for nodes that outlive their servers.
    struct NoDisk;

    impl Disk for NoDisk {
        fn load(&mut self) -> io::Result<Option<Grant>> {
            Ok(None)
        }

        fn save(&mut self, _: Grant) -> io::Result<()> {
            Ok(())
        }
    }

    async fn start(place: Place) -> (Cluster, [Arc<Node<NoDisk>>; 3]) {
        let nodes = [(); 3].map(|()| Arc::new(Node::open(NoDisk).unwrap()));
        let served = nodes.clone();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(LocksServer::from_arc(served[index].clone()))
        });
        (cluster.await, nodes)
    }

    #[test]
    fn lock_changes_hands_during_each_fault() {
        harness::run_as_client(async |place| {
            let (cluster, nodes) = start(place).await;
            let client = Client::with_id(cluster.nodes.clone(), 1);

            let latest = Cell::new(0);
            let hold = async |_| {
                let mut guard = client.try_acquire(LEASE).await?;
                assert!(guard.token() > latest.replace(guard.token()), "the token has not increased");
                Ok(guard.renew().await?)
            };

            for fault in LASTING_FAULTS {
                cluster.run_then_idle(fault, 1, &hold).await.assert_unaffected();

                for node in &nodes[1..] {
                    assert_eq!(node.latest_token().await.unwrap(), latest.get(), "{fault:?}");
                }
            }
        });
    }

    #[test]
    fn holder_keeps_its_lease_while_waiters_overload_the_nodes() {
        harness::run_as_client(async |place| {
            let (cluster, _) = start(place).await;
            let client = Client::with_id(cluster.nodes.clone(), 1);
            let mut guard = client.try_acquire(LEASE).await.unwrap();

            let wait = async |_| Ok(client.try_acquire(LEASE).await.map(drop)?);
            let keep_renewing = async {
                while !guard.remaining().is_zero() {
                    sleep(LEASE / 10).await;
                    _ = guard.renew().await;
                }
            };

            tokio::select! {
                biased;
                goodput = cluster.overload(REQUESTS_PER_SECOND, LONG, wait) => assert_eq!(goodput, 0),
                () = keep_renewing => panic!("the lease has expired"),
            }
        });
    }
}

mod erasure {
    use futures_util::TryFutureExt;
    use protocols::erasure::{Client, Node, Shards, ShardsServer};

    use super::*;

    #[test]
    fn store_stays_available_and_keeps_its_goodput() {
        harness::run_as_client(async |place| {
            let nodes: [Node; 5] = Default::default();
            let served = nodes.clone();
            let cluster = Cluster::serving(5, place, move |node, index| {
                node.add_service(ShardsServer::new(served[index].clone()))
            })
            .await;

            let history = History::default();
            let client = Client::with_id(cluster.nodes.clone(), 3, 1).unwrap();
            let write = async |number: u64| Ok(client.write("object", number.to_string().into()).await?);
            let parse = |data: Option<Vec<u8>>| String::from_utf8(data.unwrap()).unwrap().parse().unwrap();
            let write_and_read = async |number| {
                history.write(number, write(number)).await?;
                Ok(history.read(client.read("object").map_ok(parse)).await?)
            };

            for fault in LASTING_FAULTS {
                cluster.run_then_idle(fault, 1, &write_and_read).await.assert_unaffected();

                for node in &nodes[1..] {
                    let versions = node.versions("object".into()).await.unwrap();
                    assert_eq!(versions.stored, [versions.committed.unwrap()], "{fault:?}");
                }
            }

            let goodput = cluster.overload(REQUESTS_PER_SECOND / 2, LONG, &write).await;
            assert!(goodput >= 70, "{goodput}%");
        });
    }
}
