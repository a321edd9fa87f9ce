//! Tests how messages and log events appear in a trace.

use gorums::testing::sim::{self, FaultKind, Nemesis, Simulation};
use gorums::{Server, Status};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::register::{Bug, RegisterClient, Value, add_node};
use crate::{MS, SECOND, run_once};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Ballot {
    term: u64,
}

/// A message that does not implement `Debug`, and whose encoding happens to be valid protobuf.
#[derive(Clone, Serialize, Deserialize)]
struct Secret(u8, u8);

#[gorums_macros::service(package = "test")]
trait Voter {
    #[quorumcall(codec = gorums::Postcard)]
    async fn vote(&self, ballot: Ballot) -> Result<Secret, Status>;
}

impl Voter for () {
    async fn vote(&self, _: Ballot) -> Result<Secret, Status> {
        Ok(Secret(8, 1))
    }
}

#[test]
fn trace_shows_messages_as_debug_output_or_bytes() {
    run_once(async |sim| {
        sim.node(1, async |host| host.serve(Server::builder().add_service(VoterServer::new(()))).await);
        sim.client("alice", async |host| {
            host.configuration().connect_lazy()?.vote(Ballot { term: 300 }).all().await?;
            Ok(())
        });
        sim.join_clients().await;

        let trace = sim.trace().to_string();
        assert!(trace.contains("Vote #1 Ballot { term: 300 }"), "{trace}");
        assert!(trace.contains(r#"reply #1 b"\x08\x01""#), "{trace}");
    });
}

#[test]
fn detailed_trace_shows_field_names_and_log_events() {
    assert_eq!(sim::stamp(), "");

    run_once(async |sim| {
        sim.trace_details();
        add_node(&sim, 1, Bug::None);
        sim.client("alice", async |host| {
            sleep(SECOND).await;
            tracing::info!(term = 3, "two\nlines");
            assert_eq!(sim::stamp(), "seed 1 1.000 alice");

            let nodes = host.configuration().connect_lazy()?;
            nodes.write(Value { version: 1, number: 7 }).all().await?;
            Ok(nodes.read(()).all().await.map(drop)?)
        });
        sim.join_clients().await;

        let trace = sim.trace().to_string();
        assert!(trace.contains("reply #2 Value { version: 1, number: 7 }"), "{trace}");
        assert!(trace.contains(r"1.000  alice: INFO two\nlines term=3"), "{trace}");
    });
}

#[test]
fn replies_name_their_method_and_call_numbers_are_not_reused() {
    run_once(async |sim| {
        add_node(&sim, 1, Bug::None);
        let alice = sim.host("alice", async |host| {
            host.configuration().connect_lazy()?.read(()).all().await?;
            std::future::pending().await
        });

        sleep(SECOND).await;
        alice.restart();
        sleep(SECOND).await;

        let trace = sim.trace().to_string();
        for label in
            ["Read #1", "Read at node1 -> alice: reply #1", "Read #2", "Read at node1 -> alice: reply #2"]
        {
            assert_eq!(trace.matches(label).count(), 1, "{label} in {trace}");
        }
    });
}

/// A single message type for the whole protocol, as consensus libraries often use.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Packet {
    from: u32,
    body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Body {
    Heartbeat { entries: Vec<Body> },
    Elect(Ballot),
}

#[gorums_macros::service(package = "test", codec = gorums::Postcard)]
trait Library {
    #[unicast]
    async fn deliver(&self, packet: Packet);
    #[rpc]
    async fn ask(&self, body: Body) -> Result<(), Status>;
}

impl Library for () {
    async fn deliver(&self, _: Packet) {}

    async fn ask(&self, _: Body) -> Result<(), Status> {
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum CallKind {
    OneWay,
    Rpc,
}

/// Adds two nodes. Node 1 sends heartbeats to node 2, except that every twentieth message is an election.
fn add_library(sim: &sim::Sim, kind: CallKind) {
    sim.node(2, async |host| host.serve(Server::builder().add_service(LibraryServer::new(()))).await);
    sim.node(1, async move |host| {
        let peer = host.configuration().connect_lazy()?.node(2).unwrap().clone();
        loop {
            for term in 0..20 {
                let elect = Body::Elect(Ballot { term });
                let body = if term == 19 {
                    elect
                } else {
                    Body::Heartbeat { entries: vec![elect; term as usize % 3] }
                };

                let _ = match kind {
                    CallKind::OneWay => peer.deliver(Packet { from: 1, body }).await,
                    CallKind::Rpc => peer.ask(body).await,
                };
                sleep(5 * MS).await;
            }
        }
    });
}

#[test]
fn trace_names_the_enum_variant_of_each_message() {
    for (kind, labels) in [
        (CallKind::OneWay, ["Deliver/Heartbeat #1 ", "Deliver/Heartbeat #2 ", "Deliver/Elect #20 "]),
        (
            CallKind::Rpc,
            ["Ask/Heartbeat #1 ", "Ask/Heartbeat at node2 -> node1: reply #2 ", "Ask/Elect at node2"],
        ),
    ] {
        run_once(async move |sim| {
            add_library(&sim, kind);
            sleep(SECOND).await;

            let trace = sim.trace().to_string();
            for label in labels {
                assert!(trace.contains(label), "{label} in {trace}");
            }
        });
    }
}

#[test]
fn fault_bursts_prefer_to_trigger_on_rare_enum_variants() {
    let mut faults = Vec::new();
    for seed in 1..=4 {
        let result = Simulation::new().fixed_seeds(seed..seed + 1).shrink(false).try_run(async |sim| {
            add_library(&sim, CallKind::OneWay);
            sleep(SECOND).await;
            sim.nemesis(Nemesis::during(6 * SECOND).only([FaultKind::Hold]).mostly_bursts()).await;
            panic!("fail on purpose, to get the list of faults");
        });
        faults.extend_from_slice(result.unwrap_err().faults());
    }

    let count = |variant| faults.iter().filter(|fault| fault.contains(variant)).count();
    // Without a preference, only one in twenty faults would be triggered by an election.
    assert!(count("Deliver/Elect") * 4 > count("Deliver/Heartbeat"), "{faults:#?}");
}
