//! A replicated register in one file. It writes to all three nodes, stops one of them, and then continues to
//! read and write with a majority.
//!
//!     cargo run -p gorums --example quickstart

use std::sync::Mutex;

use gorums::{Configuration, Server, ServerContext, Status, Versioned};

/// The register's contents, with a version that orders the writes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Value {
    /// The stored text.
    #[prost(string, tag = "1")]
    pub text: String,
    /// The version of the write. A higher version replaces a lower one.
    #[prost(uint64, tag = "2")]
    pub version: u64,
}

impl Versioned for Value {
    type Version = u64;

    fn version(&self) -> u64 {
        self.version
    }
}

/// A register that holds one value, replicated on every node.
#[gorums::service(package = "quickstart")]
pub trait Register {
    /// Returns this node's value.
    #[quorumcall(idempotent)]
    async fn read(&self, ctx: &ServerContext, request: ()) -> Result<Value, Status>;

    /// Stores the value if it is newer than this node's, and returns the node's resulting value.
    #[quorumcall(idempotent)]
    async fn write(&self, ctx: &ServerContext, request: Value) -> Result<Value, Status>;
}

/// A node's copy of the register.
#[derive(Default)]
struct Memory {
    value: Mutex<Value>,
}

impl Register for Memory {
    async fn read(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
        Ok(lock(&self.value).clone())
    }

    async fn write(&self, _: &ServerContext, new: Value) -> Result<Value, Status> {
        let mut value = lock(&self.value);
        if new.version > value.version {
            *value = new;
        }
        Ok(value.clone())
    }
}

fn lock(value: &Mutex<Value>) -> std::sync::MutexGuard<'_, Value> {
    value.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut addresses = Vec::new();
    let mut handles = Vec::new();
    for _ in 0..3 {
        let node = Server::builder().add_service(RegisterServer::new(Memory::default()));
        let node = node.bind("127.0.0.1:0").await?;
        addresses.push(node.local_addr().to_string());
        handles.push(node.handle());
        tokio::spawn(node.serve());
    }

    let configuration = Configuration::builder().nodes(addresses).connect().await?;
    configuration.all().write(Value { text: "hello".into(), version: 1 }).await?;
    show(&configuration.read(()).newest().await?);

    // Two of the three nodes are still a majority.
    handles[0].shutdown().await;
    configuration.majority().write(Value { text: "still here".into(), version: 2 }).await?;
    show(&configuration.read(()).newest().await?);

    // A call that needs all three nodes now fails.
    match configuration.all().read(()).await {
        Ok(value) => show(&value),
        Err(error) => report(&format!("reading from all three nodes failed: {error}")),
    }

    configuration.close().await;
    Ok(())
}

fn show(value: &Value) {
    report(&format!("{:?} (version {})", value.text, value.version));
}

#[allow(clippy::print_stdout, reason = "an example talks to its user")]
fn report(line: &str) {
    println!("{line}");
}
