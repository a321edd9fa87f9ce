//! Tests the lock.

use std::cell::Cell;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use protocols::lock::{Client, Disk, Grant, Locks, LocksServer, Node};
use tokio::time::sleep;

use crate::harness::{self, Cluster, LASTING_FAULTS, LONG, REQUESTS_PER_SECOND};

/// Long enough to outlast the renewals that time out at the start of an overload.
const LEASE: Duration = Duration::from_secs(30);

thread_local! {
    static LATEST_TOKEN: Cell<u64> = const { Cell::new(0) };
}

async fn update(client: &Client) -> Result<(), Box<dyn Error>> {
    let guard = client.try_acquire(Duration::from_secs(10)).await?;
    update_resource(guard.token()).await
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

async fn start(place: harness::Place) -> (Cluster, [Arc<Node<NoDisk>>; 3]) {
    LATEST_TOKEN.set(0);
    let locks = [(); 3].map(|()| Arc::new(Node::create(NoDisk).unwrap()));
    let served = locks.clone();
    let cluster = Cluster::serving(3, place, move |node, index| {
        node.add_service(LocksServer::from_arc(served[index].clone()))
    });
    (cluster.await, locks)
}

#[test]
fn lock_has_one_holder_and_increasing_tokens() {
    harness::run(async |place| {
        let (mut cluster, _) = start(place).await;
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
    harness::run(async |place| {
        let (cluster, locks) = start(place).await;

        let client = Client::new(cluster.nodes.clone());
        update(&client).await.unwrap();
        client.close().await;

        for lock in &locks {
            assert_eq!(lock.latest_token().await.unwrap(), 1);
        }
    });
}

#[test]
fn lock_changes_hands_during_each_fault() {
    harness::run_as_client(async |place| {
        let (cluster, nodes) = start(place).await;
        let client = Client::new(cluster.nodes.clone());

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
        let client = Client::new(cluster.nodes.clone());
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
