//! A Python client calls nodes and receives callbacks. It uses grpcio, a gRPC stack that shares no code with
//! ours.
//!
//! Requires `pip install -r tests/python/requirements.txt`. Set `PYTHON` to choose the interpreter; the
//! default is `python3`.
#![allow(clippy::unwrap_used)]

mod interop;

use std::collections::HashMap;
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;

use gorums::{Health, Server, ServerContext, ServerHandle, ServerTls, Status};
use tokio::process::Command;

/// The key to read.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Key {
    /// The key's name.
    #[prost(string, tag = "1")]
    pub key: String,
}

/// A stored key and value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    /// The key's name.
    #[prost(string, tag = "1")]
    pub key: String,
    /// The newest value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// The service that the Python client calls.
#[gorums::service(package = "example")]
pub trait Register {
    /// Reads from one node.
    async fn read(&self, ctx: &ServerContext, key: Key) -> Result<Entry, Status>;
    /// Writes to one node.
    async fn write(&self, ctx: &ServerContext, entry: Entry) -> Result<Key, Status>;
    /// Writes to one node without waiting for a reply.
    #[unicast]
    async fn put(&self, ctx: &ServerContext, entry: Entry);
    /// Reads from a quorum.
    #[quorumcall]
    async fn read_qc(&self, ctx: &ServerContext, key: Key) -> Result<Entry, Status>;
    /// Writes to a quorum.
    #[quorumcall]
    async fn write_qc(&self, ctx: &ServerContext, entry: Entry) -> Result<Key, Status>;
    /// Returns the `who` entry from the call's metadata.
    async fn who(&self, ctx: &ServerContext, key: Key) -> Result<Entry, Status>;
    /// Calls the client back with `entry`, and returns its reply.
    async fn ask_back(&self, ctx: &ServerContext, entry: Entry) -> Result<Entry, Status>;
}

/// The service that the Python client serves.
#[gorums::service(package = "example")]
pub trait Listener {
    /// Confirms an entry.
    async fn confirm(&self, ctx: &ServerContext, entry: Entry) -> Result<Entry, Status>;
}

#[derive(Default)]
struct Node(Mutex<HashMap<String, String>>);

impl Register for Node {
    async fn read(&self, _: &ServerContext, Key { key }: Key) -> Result<Entry, Status> {
        let value = self.0.lock().unwrap().get(&key).cloned();
        let value = value.ok_or_else(|| Status::not_found(format!("nothing at `{key}`")))?;
        Ok(Entry { key, value })
    }

    async fn write(&self, _: &ServerContext, Entry { key, value }: Entry) -> Result<Key, Status> {
        self.0.lock().unwrap().insert(key.clone(), value);
        Ok(Key { key })
    }

    async fn put(&self, _: &ServerContext, Entry { key, value }: Entry) {
        self.0.lock().unwrap().insert(key, value);
    }

    async fn read_qc(&self, ctx: &ServerContext, key: Key) -> Result<Entry, Status> {
        self.read(ctx, key).await
    }

    async fn write_qc(&self, ctx: &ServerContext, entry: Entry) -> Result<Key, Status> {
        self.write(ctx, entry).await
    }

    async fn who(&self, ctx: &ServerContext, Key { key }: Key) -> Result<Entry, Status> {
        let value = ctx.metadata().get("who").and_then(|who| who.to_str().ok()).unwrap_or_default().into();
        Ok(Entry { key, value })
    }

    async fn ask_back(&self, ctx: &ServerContext, entry: Entry) -> Result<Entry, Status> {
        let caller = ctx.caller().ok_or_else(|| Status::failed_precondition("offers no services"))?;
        Ok(caller.confirm(entry).await?)
    }
}

fn python() -> OsString {
    let python = env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
    // The scripts run in other directories, where a relative path would not be found.
    if Path::new(&python).is_file() { std::path::absolute(python).unwrap().into() } else { python }
}

/// Copies the scripts into a temporary directory called `name`, generates their stubs there with
/// `grpc_tools`, and returns the directory.
async fn scripts(name: &str) -> PathBuf {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/python");
    let scripts = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&scripts).unwrap();
    for file in ["node.py", "client.py", "interop.py", "secure.py"] {
        std::fs::copy(sources.join(file), scripts.join(file)).unwrap();
    }

    let compiled = Command::new(python())
        .args(["-m", "grpc_tools.protoc", "register.proto", "interop.proto", "-I.", "--include_imports"])
        .arg(format!("--descriptor_set_out={}", scripts.join("descriptors.bin").display()))
        .arg(format!("--grpc_python_out={}", scripts.display()))
        .arg(format!("--python_out={}", scripts.display()))
        .current_dir(sources)
        .stderr(Stdio::piped())
        .output()
        .await
        .expect("Python not found: set PYTHON");
    let stderr = String::from_utf8_lossy(&compiled.stderr);
    assert!(compiled.status.success(), "run `pip install -r tests/python/requirements.txt`: {stderr}");
    scripts
}

async fn serve() -> (String, ServerHandle) {
    let server = Server::builder().add_service(RegisterServer::new(Node::default()));
    let health = Health::new();
    health.set_not_serving("example.Shard");
    let server = server.health(&health).reflection(&[]).unwrap();
    let server = server.bind("127.0.0.1:0").await.unwrap();

    let address = server.local_addr().to_string();
    let handle = server.handle();
    tokio::spawn(server.serve());
    (address, handle)
}

#[tokio::test]
#[ignore = "needs Python with grpcio"]
async fn python_client_makes_every_kind_of_call() {
    let scripts = scripts("python").await;
    let nodes = [serve().await, serve().await, serve().await];

    let output = Command::new(python())
        .arg(scripts.join("client.py"))
        .args(nodes.iter().map(|(address, _)| address))
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    for (_, handle) in &nodes {
        handle.shutdown().await;
        assert_eq!(handle.stats().calls, 0);
    }
}

#[tokio::test]
#[ignore = "needs Python with grpcio"]
async fn grpcio_accepts_certificates_from_guide() {
    let directory = scripts("python-tls").await;
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guide/src/security.md");
    let page = std::fs::read_to_string(page).unwrap();
    let recipe = page.split("```").find_map(|block| block.strip_prefix("sh\n")).unwrap();
    let generated =
        Command::new("bash").args(["-ec", recipe]).current_dir(&directory).output().await.unwrap();
    assert!(generated.status.success(), "{}", String::from_utf8_lossy(&generated.stderr));

    let tls = ServerTls::from_files(directory.join("node2.pem"), directory.join("node2.key")).unwrap();
    let server = Server::builder().tls(tls.client_ca_file(directory.join("ca.pem")).unwrap());
    let server = server.add_service(RegisterServer::new(Node::default())).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    tokio::spawn(server.serve());

    let mut client = Command::new(python());
    let output = client
        .args(["secure.py", &address])
        .current_dir(directory)
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    assert_eq!(output.stdout, b"secure\n", "{}", String::from_utf8_lossy(&output.stderr));
}
