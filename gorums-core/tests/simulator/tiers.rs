//! Tests for `Workload::tolerates_among`, which takes down hosts from several tiers at the same time.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use gorums::testing::sim::{self, FaultKind, Host, Model, Nemesis, Sim, Simulation, Workload};
use gorums::{Configuration, Server, Status};
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{Bug, OneCopy, Op, RegisterClient, Value, add_node, execute};
use crate::{MS, SECOND, one_seed};

/// How long the nemesis runs. It is short, because these tests are about the outages that follow the nemesis.
pub const NEMESIS_TIME: Duration = SECOND;

/// A service that stores a number that only grows, so it is safe to run the same request on several
/// coordinators.
#[gorums_macros::service(package = "test")]
trait Watermark {
    #[rpc(idempotent, concurrent)]
    async fn raise(&self, mark: u64) -> Result<(), Status>;
    #[rpc(idempotent, concurrent)]
    async fn get(&self, request: ()) -> Result<u64, Status>;
}

struct Coordinator {
    storage: Configuration,
}

impl Watermark for Coordinator {
    async fn raise(&self, mark: u64) -> Result<(), Status> {
        self.storage.write(Value { version: mark, number: mark }).majority().await?;
        Ok(())
    }

    async fn get(&self, (): ()) -> Result<u64, Status> {
        Ok(execute(&self.storage, Op::Read, Bug::None).await?)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Highest(u64);

impl Model for Highest {
    type Op = Op;
    type Output = Option<u64>;

    fn apply(&mut self, op: &Op) -> Option<u64> {
        let Op::Write(mark) = op else { return Some(self.0) };
        self.0 = self.0.max(*mark);
        None
    }
}

pub fn short_nemesis() -> Nemesis {
    Nemesis::during(NEMESIS_TIME).longest(100 * MS)
}

/// Returns a nemesis that only crashes hosts, so that `Host::is_up` shows which hosts an outage affects.
pub fn crashes() -> Nemesis {
    short_nemesis().only([FaultKind::Crash])
}

/// Returns a workload that tolerates one failed node.
pub fn workload<M: Model<Op = Op>>(nemesis: Nemesis) -> Workload<M> {
    let workload = Workload::new().read(|_| Op::Read).write(Op::Write);
    workload.clients(2).nemesis(nemesis).recovery_time(20 * SECOND).tolerates(1)
}

/// Runs a register that needs no server. Each operation first has to pass `gate`, which receives the client's
/// host.
pub async fn run_gated(
    sim: &Sim,
    workload: Workload<OneCopy>,
    gate: impl AsyncFn(&Host, &Op) -> sim::Result + 'static,
) {
    let register = RefCell::new(OneCopy::default());
    sim.workload(workload, async move |client| {
        client.run(async |op| gate(client.host(), &op).await.map(|()| register.borrow_mut().apply(&op))).await
    })
    .await;
}

fn idle_host(sim: &Sim, name: &str) -> Host {
    sim.host(name, async |_| std::future::pending().await)
}

/// Returns the names of the hosts that the current outage has crashed. The list is empty while the nemesis is
/// still running.
fn taken_out(hosts: &[Host]) -> Vec<&str> {
    hosts.iter().filter(|host| sim::elapsed() > NEMESIS_TIME && !host.is_up()).map(Host::name).collect()
}

/// Adds three storage nodes and `count` coordinators, and returns the coordinators.
fn add_service(sim: &Sim, count: usize) -> Vec<Host> {
    for id in 1..=3 {
        add_node(sim, id, Bug::None);
    }

    let add_coordinator = |number| {
        sim.host(format!("coordinator{number}"), async |host| {
            let coordinator = Coordinator { storage: host.configuration().connect_lazy()? };
            host.serve(Server::builder().add_service(WatermarkServer::new(coordinator))).await
        })
    };
    (1..=count).map(add_coordinator).collect()
}

/// Runs clients that fail over between `coordinators`.
async fn run_clients(sim: &Sim, workload: Workload<Highest>, coordinators: &[Host]) {
    let addresses: Vec<_> = coordinators.iter().map(Host::address).collect();
    sim.workload(workload, async move |client| {
        let builder = Configuration::builder().nodes(&addresses).timeout(SECOND);
        let tier = builder.connector(client.host().clone()).connect_lazy()?;
        let first = &tier.nodes()[0];
        let call = async |op| -> sim::Result<_> {
            Ok(match op {
                Op::Write(mark) => first.raise(mark).failover(&tier).await.map(|()| None)?,
                Op::Read => Some(first.get(()).failover(&tier).await?),
            })
        };
        client.run(call).await
    })
    .await;
}

#[test]
fn correct_two_tier_service_passes() {
    let report = Simulation::new().seeds(3).run(async |sim| {
        let coordinators = add_service(&sim, 2);
        let workload = workload(short_nemesis()).tolerates_among(1, &coordinators);
        run_clients(&sim, workload.tolerates_client_restarts(), &coordinators).await;
    });

    let printed = report.to_string();
    let outages = 3 * report.seeds();
    assert!(printed.contains(&format!("the service made progress in {outages} outages")), "{printed}");
    assert!(printed.contains(&format!("a restarted client made progress in {outages} outages")), "{printed}");
}

#[test]
fn exploration_also_takes_out_each_tier_alone() {
    let run = |simulation: Simulation, fragile: &'static str| {
        simulation.shrink(false).try_run(async move |sim| {
            let hosts = [idle_node(&sim, 1), idle_node(&sim, 2), idle_host(&sim, "a"), idle_host(&sim, "b")];
            let workload = workload(crashes()).tolerates_among(1, &hosts[2..]);

            // The service only fails while one tier has an outage and the other is healthy.
            run_gated(&sim, workload, async move |_, _| match taken_out(&hosts)[..] {
                [only] if fragile.contains(only) => Err("stuck".into()),
                _ => Ok(()),
            })
            .await;
        })
    };

    for fragile in ["node1, node2", "a, b"] {
        run(one_seed(), fragile).unwrap();

        let failure = run(one_seed().explore(), fragile).unwrap_err();
        assert!(failure.reason().contains("made no progress"), "{failure}");
    }
}

#[test]
fn each_tier_also_gets_a_long_outage_alone() {
    for fragile in ["node1, node2", "a, b"] {
        let simulation = Simulation::new().fixed_seeds(1..11).explore().shrink(false);
        let result = simulation.try_run(async move |sim| {
            let hosts = [idle_node(&sim, 1), idle_node(&sim, 2), idle_host(&sim, "a"), idle_host(&sim, "b")];
            let workload = workload(crashes()).tolerates_among(1, &hosts[2..]);
            let renewed = Cell::new(Duration::ZERO);

            // A lease of 5 s runs out while one tier has an outage and the other is healthy.
            run_gated(&sim, workload, async move |_, _| {
                if !matches!(taken_out(&hosts)[..], [only] if fragile.contains(only)) {
                    renewed.set(sim::elapsed());
                }
                if sim::elapsed() < renewed.get() + 5 * SECOND { Ok(()) } else { Err("no lease".into()) }
            })
            .await;
        });

        let failure = result.unwrap_err();
        assert!(failure.reason().contains("no lease"), "{failure}");
    }
}

#[test]
fn failure_with_a_single_coordinator_shrinks_to_that_outage() {
    let result = one_seed().try_run(async |sim| {
        let coordinators = add_service(&sim, 1);
        run_clients(&sim, workload(short_nemesis()).tolerates_among(1, &coordinators), &coordinators).await;
    });

    let failure = result.unwrap_err();
    assert!(
        failure.reason().contains("no progress within 20s during an outage of coordinator1."),
        "{failure}"
    );
    assert_eq!(failure.faults().len(), 1, "{failure}");
}

#[test]
fn run_fails_if_clients_never_fail_over_to_the_standby() {
    let result = Simulation::new().fixed_seeds(1..3).shrink(false).try_run(async |sim| {
        let coordinators = add_service(&sim, 2);
        run_clients(&sim, workload(short_nemesis()).tolerates_among(1, &coordinators), &coordinators[1..])
            .await;
    });

    let failure = result.unwrap_err();
    assert!(failure.reason().contains(", coordinator2. These operations are stuck"), "{failure}");
}

#[test]
fn report_names_the_servers_that_no_outage_took_out() {
    let report = one_seed().run(async |sim| {
        let nodes = [1, 2].map(|id| idle_node(&sim, id));
        let coordinator = idle_host(&sim, "coordinator");
        let cache = idle_host(&sim, "cache");
        sim.host("installer", async |_| Ok(()));

        let nemesis = crashes().among([&nodes[0], &coordinator, &cache]);
        run_gated(&sim, workload(nemesis).tolerates_among(1, [&cache]), async |_, _| Ok(())).await;
    });

    assert!(report.to_string().contains("no outage took out node2, coordinator;"), "{report}");
    assert_eq!(report.warnings(), Vec::<String>::new());
}

#[test]
fn outages_reach_every_pair_of_hosts_from_two_tiers() {
    let pairs = (1..=3).flat_map(|node| ["a", "b", "c"].map(|proxy| format!("node{node}+{proxy}")));

    let report = Simulation::new().fixed_seeds(1..10).must_reach(pairs).run(async |sim| {
        for id in 1..=3 {
            idle_node(&sim, id);
        }
        let proxies = ["a", "b", "c"].map(|name| idle_host(&sim, name));
        let servers = sim.hosts();

        let workload = workload(crashes()).tolerates_among(1, &proxies);
        run_gated(&sim, workload, async move |_, _| {
            sim::reached(&taken_out(&servers).join("+"));
            Ok(())
        })
        .await;
    });

    assert!(!report.to_string().contains("no outage took out"), "{report}");
}

#[test]
fn each_tier_has_its_own_limit() {
    Simulation::new().fixed_seeds(1..4).must_reach(["[1, 2, 1, 0]"]).run(async |sim| {
        let nodes = [1, 2].map(|id| idle_node(&sim, id)).to_vec();
        let shard = [3, 4, 5].map(|id| idle_node(&sim, id)).to_vec();
        let proxies = ["a", "b"].map(|name| idle_host(&sim, name)).to_vec();
        let spared = vec![idle_node(&sim, 6)];

        let workload = workload(crashes())
            .tolerates_among(2, &shard)
            .tolerates_among(1, &proxies)
            .tolerates_among(0, &spared);
        run_gated(&sim, workload, async move |_, _| {
            let counts = [&nodes, &shard, &proxies, &spared].map(|tier| taken_out(tier).len());
            for (count, limit) in counts.into_iter().zip([1, 2, 1, 0]) {
                assert!(count <= limit, "{counts:?}");
            }
            sim::reached(&format!("{counts:?}"));
            Ok(())
        })
        .await;
    });
}

#[test]
fn host_that_the_script_takes_out_counts_toward_its_own_tier_only() {
    let faults: [fn(&Sim, &Host); 3] = [|_, host| host.crash(), |_, host| host.pause(), Sim::isolate];
    for fault in faults {
        let report = one_seed().run(async move |sim| {
            let nodes = [1, 2].map(|id| idle_node(&sim, id));
            let proxies = ["a", "b"].map(|name| idle_host(&sim, name));
            fault(&sim, &proxies[0]);

            let workload = workload(crashes().among([&nodes[0], &proxies[1]])).tolerates_among(1, &proxies);
            run_gated(&sim, workload, async |_, _| Ok(())).await;
        });

        assert!(report.to_string().contains("no outage took out node2, a, b;"), "{report}");
    }
}

#[test]
fn outages_wait_only_for_tiers_that_report_recoveries() {
    for has_stateful_nodes in [true, false] {
        let report = one_seed().run(async move |sim| {
            let program = |is_stateful: bool| {
                async move |host: Host| -> sim::Result {
                    if is_stateful && sim::elapsed() > NEMESIS_TIME {
                        sleep(5 * SECOND).await;
                        sim::reached("a slow recovery");
                    }
                    if is_stateful {
                        host.recovered();
                    }
                    std::future::pending().await
                }
            };
            let nodes = [1, 2].map(|id| sim.node(id, program(has_stateful_nodes)));
            let proxies = ["a", "b"].map(|name| sim.host(name, program(!has_stateful_nodes)));

            let nemesis = crashes().among([&nodes[0], &proxies[0]]);
            run_gated(&sim, workload(nemesis).tolerates_among(1, &proxies), async |_, _| Ok(())).await;
        });

        // The second and third outages wait for the stateful host. Otherwise, they would interrupt its
        // recovery.
        assert_eq!(report.count("a slow recovery"), 2, "{report}");
        // Waiting for a stateless host would take the whole recovery time.
        assert!(report.virtual_time() < 40 * SECOND, "{report}");
    }
}

#[test]
fn tier_outages_are_tested_even_if_the_service_has_no_nodes() {
    let report = one_seed().run(async |sim| {
        let proxies = ["a", "b"].map(|name| idle_host(&sim, name));
        let workload = workload(crashes()).tolerates(0).tolerates_among(1, &proxies);
        run_gated(&sim, workload, async |_, _| Ok(())).await;
    });

    assert!(report.to_string().contains("made progress in 3 outages"), "{report}");
}

#[test]
fn rejects_settings_that_cannot_take_effect() {
    type Configure = fn(Workload<OneCopy>, &[Host], &Host) -> Workload<OneCopy>;
    let cases: [(Configure, &str); 6] = [
        (|workload, _, _| workload.tolerates_among(1, []), "the tier is empty"),
        (|workload, _, client| workload.tolerates_among(1, [client]), "alice is a client"),
        (
            |workload, nodes, _| workload.tolerates_among(1, nodes).tolerates_among(1, &nodes[1..]),
            "node2 is in two tiers",
        ),
        (|workload, nodes, _| workload.tolerates_among(1, &nodes[1..]), "out of 1 that are in no other tier"),
        (
            |workload, nodes, _| {
                workload.nemesis(crashes().among(&nodes[..2])).tolerates_among(1, &nodes[2..])
            },
            "no outage can hit node3",
        ),
        (|workload, _, _| workload.tolerates(0).tolerates_client_restarts(), "needs an outage"),
    ];

    for (configure, expected) in cases {
        let result = one_seed().shrink(false).try_run(async move |sim| {
            let nodes = [1, 2, 3].map(|id| idle_node(&sim, id));
            let client = sim.client("alice", async |_| Ok(()));
            run_gated(&sim, configure(workload(crashes()), &nodes, &client), async |_, _| Ok(())).await;
        });

        let failure = result.unwrap_err();
        assert!(failure.reason().contains(expected), "{failure}");
    }
}
