//! A demo of every call type, using the service from the storage example in Gorums for Go. Each node keeps
//! its own keys in memory, and callers combine the replies.

pub(crate) mod quorum;
mod store;

/// Code generated from `proto/storage.proto`.
#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
pub(crate) mod proto {
    include!("../../proto/generated/proto.rs");
}

use std::time::Duration;

use gorums::{Configuration, NodeId, QuorumError, ServerContext, Status, Updates};

use crate::cli::demo::proto::{
    ReadRequest, ReadResponse, Storage, StorageClient, WriteRequest, WriteResponse,
};
use crate::cli::demo::quorum::reason;
use crate::cli::demo::store::Store;

/// A server for the demo service.
#[derive(Debug)]
pub(crate) struct Replica {
    store: Store,
    id: NodeId,
    /// The servers for nested calls, including this one.
    members: Configuration,
}

impl Replica {
    /// Creates the server that has the given `id` in `members`.
    pub(crate) fn new(id: NodeId, members: Configuration) -> Self {
        Self { store: Store::default(), id, members }
    }

    fn peers(&self) -> Result<&Configuration, Status> {
        let missing = || {
            Status::failed_precondition("this server has no peers for nested calls: add them with --nodes")
        };
        if self.members.len() > 1 { Ok(&self.members) } else { Err(missing()) }
    }

    fn read(&self, request: &ReadRequest) -> ReadResponse {
        tracing::info!("node {}: Read '{}'", self.id, request.key.escape_debug());
        self.store.read(&request.key)
    }

    fn write(&self, request: WriteRequest) -> WriteResponse {
        let key = request.key.escape_debug();
        let value = request.value.escape_debug();
        tracing::info!("node {}: Write '{key}' = '{value}'", self.id);
        self.store.write(request)
    }
}

impl Storage for Replica {
    async fn read_rpc(&self, _: &ServerContext, request: ReadRequest) -> Result<ReadResponse, Status> {
        Ok(self.read(&request))
    }

    async fn write_rpc(&self, _: &ServerContext, request: WriteRequest) -> Result<WriteResponse, Status> {
        Ok(self.write(request))
    }

    async fn write_unicast(&self, _: &ServerContext, request: WriteRequest) {
        self.write(request);
    }

    async fn write_multicast(&self, _: &ServerContext, request: WriteRequest) {
        self.write(request);
    }

    async fn read_qc(&self, _: &ServerContext, request: ReadRequest) -> Result<ReadResponse, Status> {
        Ok(self.read(&request))
    }

    async fn write_qc(&self, _: &ServerContext, request: WriteRequest) -> Result<WriteResponse, Status> {
        Ok(self.write(request))
    }

    async fn read_nested_qc(
        &self,
        ctx: &ServerContext,
        request: ReadRequest,
    ) -> Result<ReadResponse, Status> {
        let peers = self.peers()?;
        // Ordering does not matter from here on, so let the caller's next request start.
        ctx.release();

        let mut call = peers.read_qc(request);
        if let Some(time) = time_for_nested_call(ctx) {
            call = call.timeout(time);
        }
        call.newest().await.map_err(|error| nested_call_status(&error))
    }

    async fn write_nested_multicast(
        &self,
        ctx: &ServerContext,
        request: WriteRequest,
    ) -> Result<WriteResponse, Status> {
        let peers = self.peers()?;
        ctx.release();

        let mut call = peers.write_multicast(request);
        if let Some(time) = time_for_nested_call(ctx) {
            call = call.timeout(time);
        }

        // A write must succeed even if a minority of the servers is down.
        call.majority().await.map_err(|error| nested_call_status(&error))?;
        Ok(WriteResponse { new: true })
    }

    async fn read_correctable(
        &self,
        _: &ServerContext,
        request: ReadRequest,
        mut updates: Updates<ReadResponse>,
    ) -> Result<(), Status> {
        updates.send(self.read(&request)).await
    }
}

/// Converts a failed nested call into a status. It identifies the failed nodes by address, because the caller
/// may know them by different ids.
fn nested_call_status(error: &QuorumError) -> Status {
    let outcome = format!("the nested call succeeded on only {} of {} nodes", error.replies(), error.size());
    let nodes = error.nodes().iter().map(|error| format!("\n{}: {}", error.address(), reason(error)));
    let text = nodes.fold(outcome, |text, line| text + &line);

    // Keep the details, which record whether the nested call may have taken effect.
    let status = error.clone().into_forwarded_summary();
    Status::with_details(status.code(), text, status.details().to_vec().into())
}

/// Returns 90% of the caller's remaining time, so that an error can still reach it before its deadline.
/// Returns `None` if the caller has no deadline.
fn time_for_nested_call(ctx: &ServerContext) -> Option<Duration> {
    ctx.remaining().map(|remaining| remaining * 9 / 10)
}

#[cfg(test)]
mod tests {
    use gorums::testing::{MockMethod, MockNodes};
    use gorums::{CallType, Method, Methods, NodeError, QuorumTarget, Service};

    use super::nested_call_status;

    static WRITE: Method<String, ()> = Method::prost("demo.Test.Write", CallType::QuorumCall);

    #[derive(Clone)]
    struct Peer(MockMethod<String, ()>);

    impl Default for Peer {
        fn default() -> Self {
            Self(MockMethod::new(&WRITE))
        }
    }

    impl Service for Peer {
        const NAME: &'static str = "demo.Test";

        fn register(self, methods: &mut Methods) {
            self.0.register(methods);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ambiguous_nested_call_error_is_still_ambiguous_for_outer_caller() {
        let nodes = MockNodes::<Peer>::new(1);
        let mut held = nodes[0].0.hold();
        let peers = nodes.configuration().clone();

        let replies = QuorumTarget::quorum_call(&peers, &WRITE, "x".to_owned()).send();
        held.request().await;
        nodes.faults(1).reset();
        let lost = replies.all().await.unwrap_err();

        let error = NodeError::from_status(&peers.nodes()[0], nested_call_status(&lost));
        assert!(error.is_ambiguous(), "{error}");
    }
}
