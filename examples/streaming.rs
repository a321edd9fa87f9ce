//! Streaming in both directions: an upload to every node, and a stream of replies from each.
//!
//!     cargo run -p gorums --example streaming
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use futures_util::stream;
use gorums::{Requests, Status, System, Updates};

#[gorums::service(package = "example")]
trait Numbers {
    /// Adds up a stream of requests.
    #[quorumcall(upload)]
    async fn sum(&self, numbers: Requests<u64>) -> Result<u64, Status>;

    /// Sends a stream of replies. `concurrent` keeps this handler from blocking the caller's next request.
    #[quorumcall(stream, concurrent)]
    async fn count_down(&self, start: u64, updates: Updates<u64>) -> Result<(), Status>;
}

struct Calculator;

impl Numbers for Calculator {
    async fn sum(&self, mut numbers: Requests<u64>) -> Result<u64, Status> {
        let mut sum = 0_u64;
        while let Some(number) = numbers.message().await? {
            sum = sum.saturating_add(number);
        }
        Ok(sum)
    }

    async fn count_down(&self, start: u64, mut updates: Updates<u64>) -> Result<(), Status> {
        for number in (1..=start).rev() {
            // `send` waits if the caller falls behind, and fails if the caller is gone.
            updates.send(number).await?;
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut servers = Vec::new();
    for server in System::local_cluster(3).await? {
        servers.push(server.add_service(NumbersServer::new(Calculator)).serve());
    }
    let configuration = servers[0].configuration();

    let sum = configuration.sum(stream::iter(1..=100)).majority().await?;
    println!("sum: {sum}");

    let mut updates = configuration.count_down(3).send();
    while let Some(update) = updates.next().await {
        println!("node {}: {}", update.node, update.result?);
    }
    Ok(())
}
