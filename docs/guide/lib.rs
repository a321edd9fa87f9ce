//! Shared code for the guide's Rust blocks, which run as this crate's doctests. The tutorial's blocks build
//! on one another, so `tests/pages/first_day.rs` runs them instead. Code that users are meant to copy into
//! their protocols must also pass `tests/pages/outages.rs`.
//!
//! The pages are in `src`. Run `mdbook build docs/guide` to build the book. `build.rs` turns the blocks into
//! complete doctests.

pub mod trial;

use std::error::Error;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

use gorums::{Configuration, Server, ServerContext, ServerHandle, Status, Updates, Versioned};
use tokio::sync::watch;

/// One module per page, so that a failing doctest names its page.
#[cfg(doctest)]
mod pages {
    macro_rules! pages {
        ($($module:ident: $file:literal)*) => {
            $(#[doc = include_str!(concat!(env!("OUT_DIR"), "/", $file))] mod $module {})*
        };
    }

    pages! {
        introduction: "introduction.md"
        services: "services.md"
        calls: "calls.md"
        quorums: "quorums.md"
        options: "options.md"
        ordering: "ordering.md"
        failures: "failures.md"
        systems: "systems.md"
        security: "security.md"
        troubleshooting: "troubleshooting.md"
        operations: "operations.md"
        upgrading: "upgrading.md"
        grpc: "grpc.md"
        testing: "testing.md"
        load: "load.md"
        limits: "limits.md"
        glossary: "glossary.md"
    }
}

/// The example in the main README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
mod readme {}

/// The code generated from the guide's `storage.proto`.
#[allow(missing_docs, reason = "of messages without comments")]
pub mod storage {
    gorums::include_proto!("storage");
}

/// A register's contents and their version.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Value {
    /// The text.
    #[prost(string, tag = "1")]
    pub text: String,
    /// A write with a higher version wins.
    #[prost(uint64, tag = "2")]
    pub version: u64,
}

impl Versioned for Value {
    type Version = u64;

    fn version(&self) -> u64 {
        self.version
    }
}

/// Creates a value with the given text and version.
pub fn value(text: &str, version: u64) -> Value {
    Value { text: text.into(), version }
}

/// The service that most pages use: a register with a method for each call type.
#[gorums::service(package = "guide")]
pub trait Register {
    /// Returns the version of one node's value.
    #[rpc(idempotent)]
    async fn version(&self, ctx: &ServerContext, request: ()) -> Result<u64, Status>;

    /// Sends a value to one node, without a reply.
    #[unicast]
    async fn hint(&self, ctx: &ServerContext, value: Value);

    /// Sends a value to all nodes, without replies.
    #[multicast]
    async fn spread(&self, ctx: &ServerContext, value: Value);

    /// Returns each node's value.
    #[quorumcall(idempotent)]
    async fn read(&self, ctx: &ServerContext, request: ()) -> Result<Value, Status>;

    /// Stores a value on each node, if it is newer than the node's current value.
    #[quorumcall(idempotent)]
    async fn write(&self, ctx: &ServerContext, value: Value) -> Result<(), Status>;

    /// Streams each node's current value, followed by its later changes.
    #[quorumcall(stream)]
    async fn follow(&self, ctx: &ServerContext, request: (), updates: Updates<Value>) -> Result<(), Status>;
}

/// A node's copy of the register.
#[derive(Debug)]
pub struct Memory(watch::Sender<Value>);

impl Default for Memory {
    fn default() -> Self {
        Self(watch::Sender::new(Value::default()))
    }
}

impl Memory {
    fn store_if_newer(&self, new: Value) {
        self.0.send_if_modified(|current| {
            let is_newer = new.version > current.version;
            if is_newer {
                *current = new;
            }
            is_newer
        });
    }
}

impl Register for Memory {
    async fn version(&self, _: &ServerContext, (): ()) -> Result<u64, Status> {
        Ok(self.0.borrow().version)
    }

    async fn hint(&self, _: &ServerContext, value: Value) {
        self.store_if_newer(value);
    }

    async fn spread(&self, _: &ServerContext, value: Value) {
        self.store_if_newer(value);
    }

    async fn read(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
        Ok(self.0.borrow().clone())
    }

    async fn write(&self, _: &ServerContext, value: Value) -> Result<(), Status> {
        self.store_if_newer(value);
        Ok(())
    }

    async fn follow(&self, ctx: &ServerContext, (): (), mut updates: Updates<Value>) -> Result<(), Status> {
        ctx.release();

        let mut changes = self.0.subscribe();
        loop {
            let value = changes.borrow_and_update().clone();
            updates.send(value).await?;
            tokio::select! {
                end = changes.changed() => if end.is_err() { return Ok(()) },
                () = ctx.cancelled() => return Ok(()),
            }
        }
    }
}

/// A group of nodes that each serve a register on a free loopback port.
#[derive(Debug)]
pub struct Nodes {
    addresses: Vec<String>,
    handles: Mutex<Vec<ServerHandle>>,
}

impl Nodes {
    /// Starts `size` nodes.
    pub async fn start(size: usize) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let mut addresses = Vec::new();
        let mut handles = Vec::new();
        for _ in 0..size {
            let node = Server::builder().add_service(RegisterServer::new(Memory::default()));
            let node = node.bind("127.0.0.1:0").await?;
            addresses.push(node.local_addr().to_string());
            handles.push(node.handle());
            tokio::spawn(node.serve());
        }

        Ok(Self { addresses, handles: Mutex::new(handles) })
    }

    /// Returns the nodes' addresses.
    pub fn addresses(&self) -> Vec<String> {
        self.addresses.clone()
    }

    /// Returns a configuration that contains all the nodes.
    pub fn configuration(&self) -> Result<Configuration, gorums::ConfigError> {
        Configuration::builder().nodes(self.addresses()).connect_lazy()
    }

    /// Stops the last node that is still running.
    pub async fn stop_one(&self) {
        let handle = self.handles().pop();
        if let Some(handle) = handle {
            handle.abort().await;
        }
    }

    fn handles(&self) -> MutexGuard<'_, Vec<ServerHandle>> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a page's code on a new runtime, and panics if it returns an error.
pub fn run<F>(code: F)
where
    F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
{
    run_boxed(Box::pin(code));
}

/// A page's code. The future is boxed so that Tokio's runtime is compiled once, rather than once per block.
type Code<'a, E> = Pin<Box<dyn Future<Output = Result<(), E>> + 'a>>;

fn run_boxed(code: Code<'_, Box<dyn Error + Send + Sync>>) {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime should start");
    if let Err(error) = runtime.block_on(code) {
        panic!("{error}");
    }
}
