//! Tests two-phase commit.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use protocols::commit::{Change, Coordinator, Log, Participant, ParticipantServer, Store, TransactionId};
use tokio::time::sleep;

use crate::harness::{self, Cluster, LASTING_FAULTS, LONG, ONE_TIMEOUT, REQUESTS_PER_SECOND};

/// Long enough for some impatient callers to give up during the write.
const SYNC_TIME: Duration = Duration::from_millis(10);

#[derive(Clone, Default)]
struct SlowLog(Arc<Mutex<BTreeSet<TransactionId>>>);

impl Log for SlowLog {
    async fn coordinator_id(&self, new: u64) -> io::Result<u64> {
        Ok(new)
    }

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
        let coordinator = Coordinator::start(log.clone(), cluster.nodes.clone()).await.unwrap();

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
                report.assert_ended_within(ONE_TIMEOUT);
            } else {
                report.assert_unaffected();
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

/// A log for a coordinator that never restarts.
struct NoLog;

impl Log for NoLog {
    async fn coordinator_id(&self, new: u64) -> io::Result<u64> {
        Ok(new)
    }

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
        let coordinator = Coordinator::start(NoLog, cluster.nodes.clone()).await.unwrap();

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
