//! A golden test for the wire format. It calls each method on the real implementation, records the name,
//! request and reply with an interceptor, and compares the recording with the one from the last release. It
//! needs the `testing` and `postcard` features.
//!
//! Give every argument and field a distinct, nonzero value, and read back what you write. Swapping two
//! arguments then changes the recorded request or, if you forget to update the test's call, a recorded reply.
//! Interceptors do not see upload chunks or streamed updates, so compare their `Codec::encode` output.

use std::sync::{Arc, Mutex};

use gorums::testing::Cluster;
use gorums::{Next, Server, ServerCall, Status};

#[gorums::service(package = "example", codec = "postcard")]
trait Log {
    async fn append(&self, term: u64, index: u64) -> Result<(), Status>;
    async fn last_term(&self) -> Result<u64, Status>;
}

/// Stores the term and index of the last entry.
#[derive(Default)]
struct Replica(Mutex<(u64, u64)>);

impl Log for Replica {
    async fn append(&self, term: u64, index: u64) -> Result<(), Status> {
        *self.0.lock().unwrap() = (term, index);
        Ok(())
    }

    async fn last_term(&self) -> Result<u64, Status> {
        let (term, _index) = *self.0.lock().unwrap();
        Ok(term)
    }
}

/// Add lines for new methods. A change to an existing line may break old nodes.
const GOLDEN: &[&str] = &["example.Log.Append(0307) -> ()", "example.Log.LastTerm() -> (03)"];

#[tokio::test(start_paused = true)]
async fn wire_format_is_unchanged() {
    let recording = Arc::new(Mutex::new(Vec::new()));
    let lines = recording.clone();
    let record = move |call: ServerCall, next: Next| {
        let lines = lines.clone();
        let request = format!("{}({:x})", call.method(), call.payload());
        async move {
            let reply = next.run(call).await?;
            lines.lock().unwrap().push(format!("{request} -> ({:x})", reply.payload()));
            Ok(reply)
        }
    };

    let server = move |_| {
        let service = LogServer::new(Replica::default());
        Server::builder().interceptor(record.clone()).add_service(service)
    };
    let mut cluster = Cluster::in_memory(1, server).await;
    let nodes = cluster.configuration();

    let node = &nodes.nodes()[0];
    node.append(3, 7).await.unwrap();
    node.last_term().await.unwrap();

    assert_eq!(*recording.lock().unwrap(), GOLDEN, "the wire format has changed");
}
