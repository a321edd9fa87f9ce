//! Checks an invariant that no history would show: at most one node believes that it holds the lease.
//!
//! The script runs on the simulation's true time, and can inspect all hosts at the same instant. The same
//! `select!` works with `sim.workload(..)` in place of the nemesis. The test fails if you remove the margin
//! for clock skew.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::testing::sim::{self, Clock, Nemesis, Simulation};
use gorums::{Server, Status};
use tokio::time::sleep;

const MAX_SKEW: Duration = Duration::from_millis(200);

#[gorums::service(codec = "postcard")]
trait Leases {
    /// Returns the Unix time at which the lease expires.
    async fn acquire(&self) -> Result<Duration, Status>;
}

struct Granter {
    clock: Clock,
    expiry: Arc<Mutex<Duration>>,
}

impl Leases for Granter {
    async fn acquire(&self) -> Result<Duration, Status> {
        let now = self.clock.unix_time();
        let mut expiry = self.expiry.lock().unwrap();

        // Both this clock and the holder's may be off by `MAX_SKEW`.
        if now < *expiry + 2 * MAX_SKEW {
            return Err(Status::failed_precondition("the lease is taken"));
        }

        *expiry = now + Duration::from_secs(1);
        Ok(*expiry)
    }
}

#[test]
fn at_most_one_node_holds_the_lease() {
    Simulation::new().seeds(5).must_reach(["held"]).run(async |sim| {
        let expiry = Arc::new(Mutex::default());
        sim.node(1, async move |host| {
            let granter = Granter { clock: host.clock(), expiry: expiry.clone() };
            host.serve(Server::builder().add_service(LeasesServer::new(granter))).await
        });

        let contenders = [2, 3].map(|id| {
            let expiry = Rc::new(Cell::new(Duration::ZERO));
            let observed = expiry.clone();
            let host = sim.node(id, async move |host| {
                let nodes = host.configuration().connect_lazy()?;
                let granter = &nodes.nodes()[0];
                loop {
                    if let Ok(new_expiry) = granter.acquire().await {
                        expiry.set(new_expiry);
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            });

            // Returns whether this node believes that it holds the lease.
            move || host.clock().unix_time() < observed.get()
        });

        let invariant = async {
            loop {
                let holders = contenders.iter().filter(|holds_lease| holds_lease()).count();
                assert!(holders <= 1, "two lease holders at {:?}", sim::elapsed());
                sim::count("held", holders as u64);
                sleep(Duration::from_millis(1)).await;
            }
        };

        let nemesis = Nemesis::during(Duration::from_secs(12)).skew_clocks(MAX_SKEW);
        tokio::select! {
            biased;
            _ = sim.nemesis(nemesis) => {}
            _ = invariant => {}
        }
    });
}
