// Tests for the recipes in `recipes.md`.

use std::cell::RefCell;

use gorums::{NodeId, Status};
use guide::{RegisterClient, RegisterNodeClient, Value, eprintln, value};

use crate::harness::{self, Cluster, ONE_TIMEOUT};

#[test]
fn certificate_is_collected_unless_node_with_most_stake_is_faulty() {
    async fn verify(_: NodeId, _: &Value) -> Result<(), Status> {
        Ok(())
    }

    harness::run(async |place| {
        let cluster = Cluster::of_registers(4, place).await;
        let nodes = &cluster.nodes;
        let certify = async |_| {
            recipe!("recipes.md#stake-weighted-certificates");
            assert!(signers.iter().map(|id| 10 * id.get()).sum::<u32>() >= 67);
            Ok(())
        };

        for outage in cluster.outages() {
            let report = cluster.run_during(outage, || &certify).await;
            if outage.hits(4) { report.assert_ended_within(ONE_TIMEOUT) } else { report.assert_unaffected() }
        }
    });
}

#[test]
fn certificate_does_not_mix_votes_for_different_values() {
    async fn verify(_: NodeId, _: &Value) -> Result<(), Status> {
        Ok(())
    }

    harness::run(async |place| {
        // The two values have the same version, and are backed by 60 and 40 units of stake.
        let cluster = Cluster::of_registers(4, place).await;
        let nodes = &cluster.nodes;
        nodes.only([1, 2, 3]).write(value("apple", 1)).all().await.unwrap();
        nodes.only([4]).write(value("pear", 1)).all().await.unwrap();

        let certify = async {
            recipe!("recipes.md#stake-weighted-certificates");
            Ok::<_, gorums::QuorumError>(certificate.votes)
        };

        certify.await.expect_err("neither value has 67 units");
    });
}

#[test]
fn broadcast_reaches_node_after_it_recovers() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(4, place).await;
        let nodes = &cluster.nodes;
        let background_tasks = RefCell::new(Vec::new());
        let broadcast = async |number| {
            let value = |text, _| value(text, number);
            let is_valid = |_: &()| true;
            recipe!("recipes.md#reliable-broadcast");
            background_tasks.borrow_mut().push((number, rest));
            Ok(())
        };

        for outage in cluster.outages() {
            cluster.run_during(outage, || &broadcast).await.assert_unaffected();

            let mut latest = 0;
            for (number, task) in background_tasks.take() {
                assert!(task.is_finished());
                assert!(task.await.unwrap().values().all(Result::is_ok));
                latest = latest.max(number);
            }

            for node in nodes {
                assert!(node.version(()).await.unwrap() >= latest);
            }
        }
    });
}

#[test]
fn shard_without_quorum_does_not_fail_other_shards() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(6, place).await;
        let nodes = &cluster.nodes;

        for outage in cluster.outages() {
            // Node 6 is the second shard's only node outside zone `a`.
            let write = async |_| {
                recipe!("recipes.md#sharded-batch-writes-across-zones");
                assert!(stored[0].is_ok());
                assert!(stored[1].is_ok() || outage.hits(6));
                Ok(())
            };
            let report = cluster.run_during(outage, || &write).await;
            if outage.hits(6) { report.assert_at_most(0, ONE_TIMEOUT) } else { report.assert_unaffected() }
        }
    });
}

#[test]
fn joint_quorum_includes_majority_of_each_layout() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(5, place).await;
        let old = cluster.nodes.only([1, 2, 3]);
        let new = cluster.nodes.only([3, 4, 5]);

        let write = async |_| {
            recipe!("recipes.md#joint-quorums");
            for layout in [&old, &new] {
                assert!(stored.iter().filter(|(node, ())| layout.contains(*node)).count() >= 2);
            }
            Ok(())
        };

        cluster.check_all_outages(|| &write).await;
    });
}

mod two_phase_commit {
    use std::cell::RefCell;
    use std::collections::BTreeSet;
    use std::io;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use protocols::commit::{Change, Coordinator, Log, ParticipantServer, Store, TransactionId};
    use tokio::time::sleep;

    use crate::harness::{self, Cluster, ONE_TIMEOUT};

    /// Long enough for some impatient callers to give up during the write.
    const SYNC_TIME: Duration = Duration::from_millis(10);

    #[derive(Clone, Default)]
    struct SlowLog(Arc<Mutex<BTreeSet<TransactionId>>>);

    impl Log for SlowLog {
        async fn next_run(&self) -> io::Result<u64> {
            Ok(1)
        }

        async fn commits(&self) -> io::Result<Vec<TransactionId>> {
            Ok(self.0.lock().unwrap().iter().copied().collect())
        }

        async fn insert(&self, id: TransactionId) -> io::Result<()> {
            self.0.lock().unwrap().insert(id);
            sleep(SYNC_TIME).await;
            Ok(())
        }

        async fn remove(&self, id: TransactionId) -> io::Result<()> {
            self.0.lock().unwrap().remove(&id);
            Ok(())
        }
    }

    #[test]
    fn every_participant_learns_every_outcome() {
        harness::run(async |place| {
            let stores: [Store; 3] = Default::default();
            let served = stores.clone();
            let mut cluster = Cluster::serving(3, place, move |node, index| {
                node.add_service(ParticipantServer::new(served[index].clone()))
            })
            .await;
            cluster.crowd_size = 20;
            let log = SlowLog::default();
            let coordinator = Coordinator::start(1, log.clone(), cluster.nodes.clone()).await.unwrap();

            let started = RefCell::new(Vec::new());
            let committed = RefCell::new(BTreeSet::new());
            let operation = async |number: u64| {
                started.borrow_mut().push(number);
                coordinator.transact(Change { key: number.to_string(), value: "x".into() }).await?;
                committed.borrow_mut().insert(number);
                Ok(())
            };

            for outage in cluster.outages() {
                let report = cluster.run_during(outage, || &operation).await;
                if outage.fault.is_some() {
                    report.assert_ended_within(ONE_TIMEOUT)
                } else {
                    report.assert_unaffected()
                }

                for number in started.take() {
                    let applied =
                        stores.each_ref().map(|store| store.get(&number.to_string()).unwrap().is_some());
                    let has_committed = applied[0] || committed.borrow().contains(&number);
                    assert_eq!(applied, [has_committed; 3], "{outage:?}");
                }
                assert_eq!(log.commits().await.unwrap(), [], "{outage:?}");
            }
        });
    }
}

mod lock {
    use std::cell::Cell;
    use std::io;
    use std::sync::Arc;

    use protocols::lock::{Disk, Grant, Locks, LocksServer, Node};
    use tokio::time::sleep;

    use crate::harness::{self, Cluster};

    recipe!("recipes.md#distributed-lock", until = "async fn run");

    thread_local! {
        static LATEST_TOKEN: Cell<u64> = const { Cell::new(0) };
    }

    async fn update_resource(token: u64) -> Result<(), Box<dyn Error>> {
        assert!(token > LATEST_TOKEN.replace(token), "the token has not increased");
        sleep(Duration::from_millis(5)).await;
        assert_eq!(LATEST_TOKEN.get(), token, "the lock had two holders");
        Ok(())
    }

    /// A no-op disk. The nodes in these tests outlive their servers, so they never need to reload their
    /// grants.
    struct NoDisk;

    impl Disk for NoDisk {
        fn load(&mut self) -> io::Result<Option<Grant>> {
            Ok(None)
        }

        fn save(&mut self, _: Grant) -> io::Result<()> {
            Ok(())
        }
    }

    async fn start_cluster(place: harness::Place) -> (Cluster, [Arc<Node<NoDisk>>; 3]) {
        LATEST_TOKEN.set(0);
        let locks = [(); 3].map(|()| Arc::new(Node::open(NoDisk).unwrap()));
        let served = locks.clone();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(LocksServer::from_arc(served[index].clone()))
        });
        (cluster.await, locks)
    }

    #[test]
    fn lock_has_one_holder_and_increasing_tokens() {
        harness::run(async |place| {
            let (mut cluster, _) = start_cluster(place).await;
            cluster.crowd_size = 3;
            let client = Client::new(cluster.nodes.clone());

            let attempts = Cell::new(0);
            let operation = async |_| {
                while update(&client).await.is_err() {
                    attempts.update(|count| count + 1);
                    sleep(Duration::from_millis(1 + attempts.get() * 7 % 31)).await;
                }
                Ok(())
            };

            cluster.check_all_outages(|| &operation).await;
        });
    }

    #[test]
    fn lock_is_released_after_clean_exit() {
        recipe!("recipes.md#distributed-lock", from = "async fn run");

        harness::run(async |place| {
            let (cluster, locks) = start_cluster(place).await;

            run(cluster.nodes.clone()).await.unwrap();

            for lock in &locks {
                assert_eq!(lock.latest_token().await.unwrap(), 1);
            }
        });
    }
}

mod erasure_coding {
    use futures_util::{TryFutureExt, stream};
    use protocols::erasure::{Node, ShardsServer};

    use crate::harness::{self, Cluster, History, Place};

    recipe!("recipes.md#large-erasure-coded-objects");

    const STRIPES: usize = 4;
    const WORDS_PER_STRIPE: usize = 8 << 10;

    async fn start_cluster(size: u32, place: Place) -> Cluster {
        let drives: [Node; 6] = Default::default();
        let mut cluster = Cluster::serving(size, place, move |node, index| {
            node.add_service(ShardsServer::new(drives[index].clone()))
        })
        .await;
        cluster.crowd_size = 5;
        cluster
    }

    #[test]
    fn small_object_round_trips() {
        harness::run(async |place| {
            let cluster = start_cluster(5, place).await;
            let nodes = &cluster.nodes;

            let write_and_read = async |_| {
                recipe!("recipes.md#erasure-coded-writes");
                assert_eq!(data.unwrap(), b"hello");
                Ok(())
            };

            cluster.check_all_outages(|| &write_and_read).await;
        });
    }

    #[test]
    fn concurrent_uploads_do_not_corrupt_object() {
        harness::run(async |place| {
            let cluster = start_cluster(6, place).await;
            let reader = Client::new(cluster.nodes.clone(), 4).unwrap();
            let history = History::default();

            let number_in = |data: Option<Vec<u8>>| {
                let data = data.unwrap();
                assert!(data == data[..8].repeat(STRIPES * WORDS_PER_STRIPE), "the object is corrupt");
                u64::from_le_bytes(data[..8].try_into().unwrap())
            };
            let operation = async |number: u64| {
                let stripes =
                    (0..STRIPES).map(move |_| Ok(number.to_le_bytes().repeat(WORDS_PER_STRIPE).into()));
                history.write(number, upload(&cluster.nodes, "object", stream::iter(stripes))).await?;
                Ok(history.read(reader.read("object").map_ok(number_in)).await?)
            };

            cluster.check_all_outages(|| &operation).await;
        });
    }
}

mod snapshot {
    use crate::harness::{self, Cluster};

    recipe!("recipes.md#snapshot-transfer");

    #[test]
    fn transfer_finishes_in_time_and_leaves_no_partial_file() {
        harness::run(async |place| {
            let source = tempfile::NamedTempFile::new().unwrap();
            let target = tempfile::tempdir().unwrap();

            // Use more data than a node accepts in one round trip.
            let data = vec![7; 2 << 20];
            std::fs::write(&source, &data).unwrap();

            let directory = target.path().to_owned();
            let mut cluster = Cluster::serving(2, place, move |node, _| {
                node.add_service(SnapshotsServer::new(Folder(directory.clone())))
            })
            .await;
            cluster.crowd_size = 5;

            let install = async |_| send(&cluster.nodes.nodes()[0], source.path(), 1).await;
            for outage in cluster.outages() {
                let report = cluster.run_during(outage, || &install).await;
                if outage.hits(1) {
                    report.assert_ended_within(Duration::from_secs(601));
                } else {
                    report.assert_unaffected();
                }

                assert_eq!(std::fs::read_dir(&target).unwrap().count(), 1);
                assert!(std::fs::read(target.path().join("snapshot-1")).unwrap() == data);
            }
        });
    }

    #[test]
    fn slow_old_snapshot_does_not_replace_newer_one() {
        harness::run(async |place| {
            let old = tempfile::NamedTempFile::new().unwrap();
            let new = tempfile::NamedTempFile::new().unwrap();

            // The old snapshot takes several round trips to send.
            std::fs::write(&old, vec![7; 8 << 20]).unwrap();
            std::fs::write(&new, "new").unwrap();

            let target = tempfile::tempdir().unwrap();
            let directory = target.path().to_owned();
            let cluster = Cluster::serving(2, place, move |node, _| {
                node.add_service(SnapshotsServer::new(Folder(directory.clone())))
            })
            .await;

            let node = &cluster.nodes.nodes()[0];
            tokio::try_join!(send(node, old.path(), 1), send(node, new.path(), 2)).unwrap();

            let files = std::fs::read_dir(&target).unwrap().map(|entry| entry.unwrap().path());
            let latest = std::fs::read(files.max().unwrap()).unwrap();
            assert!(latest == b"new", "the old snapshot replaced the new one");
        });
    }
}

mod tonic_clients {
    use crate::harness::{self, Cluster, Outcome};

    thread_local! {
        static NETWORK: std::cell::RefCell<gorums::testing::Network> = Default::default();
    }

    /// Shadows the `tonic` crate in the recipe, so that its channels use the in-memory network.
    mod tonic {
        pub mod transport {
            use ::tonic::transport::{self, Channel, Error, Uri};
            use futures_util::TryFutureExt;
            use gorums::Connector;

            pub struct Endpoint(transport::Endpoint);

            impl Endpoint {
                pub fn from_shared(url: String) -> Result<Self, Error> {
                    transport::Endpoint::from_shared(url).map(Self)
                }

                pub fn connect_lazy(self) -> Channel {
                    let client = super::super::NETWORK.with_borrow(|network| network.from("client"));
                    self.0.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                        client
                            .connect(uri.authority().unwrap().as_str().into())
                            .map_ok(hyper_util::rt::TokioIo::new)
                    }))
                }
            }
        }
    }

    #[test]
    fn tonic_clients_reach_quorum() {
        harness::run(async |place| {
            let cluster = Cluster::of_registers(3, place).await;
            NETWORK.set(cluster.network.clone());
            let urls = cluster.nodes.iter().map(|node| format!("http://{}", node.address()));

            let connect_and_check = async {
                recipe!("recipes.md#quorum-calls-over-existing-tonic-clients", until = "let checks");
                let check = async |_| {
                    recipe!("recipes.md#quorum-calls-over-existing-tonic-clients", from = "let checks");
                    assert_eq!(replies.len(), 2);
                    Ok(())
                };
                cluster.check_all_outages(|| &check).await;
                Outcome::Ok(())
            };
            connect_and_check.await.unwrap();
        });
    }
}
