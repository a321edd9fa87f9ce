//! Services and mocks whose messages are plain serde types, including foreign types and types that prost does
//! not support.
#![deny(warnings, missing_docs, unreachable_pub, clippy::pedantic)]
#![allow(clippy::unused_async_trait_impl, reason = "the handlers are written by hand")]

use std::collections::BTreeMap;

use gorums::{Configuration, Server, ServerContext, Status, Updates};
use serde::{Deserialize, Serialize};

/// A command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Sets a value.
    Set(String, Vec<u8>),
    /// Does nothing.
    Nothing,
}

/// Keeps values.
#[gorums::service(package = "storage", codec = "postcard", mock(all()))]
pub trait Storage {
    /// Runs a command.
    #[quorumcall(idempotent)]
    async fn run(&self, ctx: &ServerContext, command: Command) -> Result<Option<Command>, Status>;

    /// Takes and returns tuples and arrays, which are valid messages too.
    async fn sum(&self, ctx: &ServerContext, request: (u64, [i8; 2])) -> Result<(bool, char), Status>;

    /// Sends a one-way message.
    #[multicast]
    async fn note(&self, ctx: &ServerContext, request: BTreeMap<u8, std::borrow::Cow<'static, str>>);

    /// Streams multiple replies.
    #[quorumcall(stream)]
    async fn watch(
        &self,
        ctx: &ServerContext,
        request: (),
        updates: Updates<Result<u8, String>>,
    ) -> Result<(), Status>;
}

fn calls(configuration: &Configuration) {
    drop(configuration.run(Command::Nothing).majority());
    let _ = configuration.watch(()).send();
    let _ = configuration.note(BTreeMap::new());
    drop(configuration.nodes()[0].sum((1, [2, 3])));
}

#[test]
fn serde_service_compiles_and_mock_can_be_served() {
    let mock = StorageMock::default();
    mock.run.replies(Some(Command::Nothing));
    mock.watch.replies([Ok(1), Err("no".to_owned())]);
    let _ = Server::builder().add_service(StorageServer::new(mock.clone()));
    let _ = Server::builder().add_service(mock);
    let _ = calls;
}
