//! The simulator, and histories.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use gorums::Server;
use gorums::testing::Traffic;
use gorums::testing::sim::{
    self, Failure, FaultKind, History, Host, Model, Nemesis, NotLinearizable, Operation, OperationError,
    Report, Sim, Simulation, Trace,
};

use crate::SECOND;
use crate::from_the_plugin::{Echo, RegisterClient, RegisterServer, V, Value};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Mirror;

impl Model for Mirror {
    type Op = Value;
    type Output = Value;

    fn apply(&mut self, value: &Value) -> Value {
        *value
    }
    fn key(value: &Value) -> u64 {
        value.number
    }
}

struct Refused;

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("refused")
    }
}

impl OperationError for Refused {
    fn is_ambiguous(&self) -> bool {
        false
    }
}

async fn serve(host: Host) -> sim::Result {
    host.serve(Server::builder().add_service(RegisterServer::new(Echo))).await
}

fn simulation() -> Simulation {
    Simulation::new()
        .seeds(1)
        .fixed_seeds(1..2)
        .latency(SECOND / 1000..=SECOND / 100)
        .time_limit(600 * SECOND)
}

#[test]
fn calls_under_faults() {
    let report: Report = simulation().must_reach(["answered"]).check_repeats().run(async |sim: Sim| {
        let nodes = [1, 2, 3].map(|id| sim.node(id, serve));
        let history: History<Mirror> = sim.history();
        sim.client("alice", async move |host| {
            let nodes = host.configuration().connect_lazy()?;
            for _ in 0..20 {
                let value = Value { number: sim::random(1..9) };
                if history.record(value, nodes.read(value).majority()).await.is_ok() {
                    sim::reached("answered");
                }
                tokio::time::sleep(SECOND).await;
            }
            Ok(())
        });
        let kinds =
            [FaultKind::Crash, FaultKind::Pause, FaultKind::Cut, FaultKind::Partition, FaultKind::Hold];
        let nemesis =
            Nemesis::during(3 * SECOND).only(kinds).without(FaultKind::Hold).among(&nodes).longest(SECOND);
        let note = async |host: Host, _: Duration| sim::note(host.name());
        sim.nemesis(nemesis.crash_clients().aim(|| None).custom("note", note)).await;
        sim.join_clients().await;
    });
    assert_eq!((report.seeds(), report.fingerprints().count()), (1, 1));
    assert!(
        report.count("answered") > 0 && report.virtual_time() >= 20 * SECOND && !report.real_time().is_zero()
    );
}

#[test]
fn faults_by_hand() {
    let report = simulation().run(async |sim| {
        let (node, [_, twin]) = (sim.node(1, serve), sim.twins(2, serve));
        sim.host("idle", async |_| Ok(())).finished().await;
        assert_eq!((sim.seed(), sim.hosts().len(), twin.is_twin()), (1, 4, true));
        assert_eq!(node.nodes()[0].1, node.address());
        sim.choose_twin(&node, &twin);
        sim.redirect("alias", &twin);
        sim.set_traffic(&node, &twin, Traffic::Hold);
        sim.cut(&node, &twin);
        sim.partition([&node], [&twin]);
        sim.isolate(&node);
        sim.reset(&node, &twin);
        sim.heal();
        node.on_crash(|| sim::count("crashes", 1));
        for step in [Host::pause, Host::resume, Host::crash, Host::start, Host::restart] {
            step(&node);
            tokio::time::sleep(SECOND).await;
        }
        assert_eq!((node.is_up(), node.starts()), (true, 3));
        assert!(node.spawn(async { sim::chance(1.0) && sim::elapsed() > SECOND }).await.unwrap());
        let _: Trace = sim.trace();
        let _ = |host: Host| {
            (host.listen(), host.listen_on(2), host.system().is_ok(), host.system_with(|same| same).is_ok())
        };
    });
    assert_eq!(report.count("crashes"), 1);
}

#[test]
fn a_wrong_answer_fails_the_run() {
    let outcome = simulation().shrink(false).try_run(async |sim| {
        let history = sim.history::<Mirror>();
        assert!(history.record(V, async { Err(Refused) }).await.is_err());
        history.invoke(V).failed("refused");
        history.invoke(V).ambiguous("lost");
        let wrong: Operation<Mirror> = history.invoke(V);
        wrong.returned(Value { number: 0 });
        assert_eq!((history.returned(), history.ambiguous()), (1, 1));
        let verdict: NotLinearizable = history.check().unwrap_err();
        assert!(!verdict.is_undecided());
    });
    let failure: Failure = outcome.unwrap_err();
    assert!(failure.reason().contains("linearizable"), "{failure}");
    assert_eq!((failure.seed(), failure.faults().len()), (Some(1), 0));
    let _: (Option<&str>, Option<&Path>, u64) =
        (failure.command(), failure.diagram(), failure.trace().fingerprint());
}
