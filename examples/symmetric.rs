//! Three nodes that call one another, and a client that receives callbacks from them.
//!
//!     cargo run -p gorums --example symmetric

use std::sync::Mutex;
use std::time::Duration;

use gorums::{Configuration, ServerContext, Status, System};

/// A chat message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Line {
    /// The text of the message.
    #[prost(string, tag = "1")]
    pub text: String,
}

/// A chat room that is replicated on every node.
#[gorums::service(package = "example")]
pub trait Chat {
    /// Stores a line on a majority of the nodes, and then forwards it to this node's clients.
    #[quorumcall]
    async fn say(&self, ctx: &ServerContext, line: Line) -> Result<(), Status>;

    /// Stores a line on this node.
    #[quorumcall]
    async fn keep(&self, ctx: &ServerContext, line: Line) -> Result<(), Status>;
}

/// The callback service that a client offers to the nodes.
#[gorums::service(package = "example")]
pub trait Listener {
    /// Notifies the client of a new line.
    #[multicast]
    async fn heard(&self, ctx: &ServerContext, line: Line);
}

/// One node's replica of the chat room.
struct Room {
    /// All members, including the local node and any that are disconnected.
    members: Configuration,
    lines: Mutex<Vec<String>>,
}

impl Chat for Room {
    async fn say(&self, ctx: &ServerContext, line: Line) -> Result<(), Status> {
        // This handler waits for other nodes and needs no ordering, so let the caller's next request start.
        ctx.release();

        // Wait for a majority of all members, not just of the connected ones. The call inherits the caller's
        // deadline.
        self.members.keep(line.clone()).majority().await?;

        // Call each listening client back over the connection that it opened.
        let clients = ctx.clients();
        if !clients.is_empty() {
            clients.heard(line).all().await?;
        }
        Ok(())
    }

    async fn keep(&self, _: &ServerContext, line: Line) -> Result<(), Status> {
        let mut lines = self.lines.lock().map_err(|_| Status::internal("a writer panicked"))?;
        lines.push(line.text);
        Ok(())
    }
}

/// Passes the lines that the client receives to `main`, which prints them.
struct Printer {
    output: tokio::sync::mpsc::Sender<String>,
}

impl Listener for Printer {
    async fn heard(&self, ctx: &ServerContext, line: Line) {
        let from = ctx.peer_id().map_or_else(|| "?".to_owned(), |id| id.to_string());
        let _ = self.output.send(format!("node {from}: {}", line.text)).await;
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example talks to its user")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut systems = Vec::new();
    for bound in System::local_cluster(3).await? {
        let room = Room { members: bound.configuration().clone(), lines: Mutex::default() };
        systems.push(bound.add_service(ChatServer::new(room)).serve());
    }
    for system in &systems {
        system.wait_for_peers(|peers| peers.len() == 3).await;
    }

    let (output, mut lines) = tokio::sync::mpsc::channel(16);
    let client = Configuration::builder()
        .nodes(systems.iter().map(System::address))
        .serve_callbacks(ListenerServer::new(Printer { output }))
        .connect()
        .await?;
    for system in &systems {
        system.wait_for_clients(|clients| clients.len() == 1).await;
    }

    // All three nodes handle the call, and each of them calls the client back.
    client.say(Line { text: "hello".into() }).timeout(Duration::from_secs(2)).all().await?;
    for _ in 0..3 {
        if let Some(line) = lines.recv().await {
            println!("{line}");
        }
    }

    client.close().await;
    for system in systems {
        system.stop().await?;
    }
    Ok(())
}
