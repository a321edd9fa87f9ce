//! How messages and log lines appear in a trace.

use gorums::testing::sim;
use gorums::{Server, Status};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::register::{Bug, RegisterClient, Value, add_node};
use crate::{SECOND, once};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Ballot {
    term: u64,
}

/// It has no `Debug`, and its bytes are valid protobuf by chance.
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
fn a_message_appears_by_its_debug_or_as_bytes() {
    once(async |sim| {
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
fn a_detailed_trace_has_the_names_of_protobuf_fields_and_log_lines() {
    assert_eq!(sim::stamp(), "");
    once(async |sim| {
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
