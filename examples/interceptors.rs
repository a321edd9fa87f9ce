//! Interceptors: the servers log and authenticate each request, and the client inspects each reply.
//!
//!     cargo run -p gorums --example interceptors
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use gorums::{Configuration, MetadataMap, Next, Reply, Server, ServerCall, Status};

const TOKEN: &str = "Bearer example";

#[gorums::service(package = "example")]
trait Greeter {
    #[quorumcall]
    async fn greet(&self, name: String) -> Result<String, Status>;
}

struct Polite;

impl Greeter for Polite {
    async fn greet(&self, name: String) -> Result<String, Status> {
        Ok(format!("Hello, {name}!"))
    }
}

async fn log(call: ServerCall, next: Next) -> Result<Reply, Status> {
    let method = call.method();
    let result = next.run(call).await;

    let outcome = if result.is_ok() { "succeeded" } else { "failed" };
    println!("server: {method} {outcome}");
    result
}

async fn authenticate(call: ServerCall, next: Next) -> Result<Reply, Status> {
    match call.metadata().get("authorization") {
        Some(token) if token == TOKEN => next.run(call).await,
        _ => Err(Status::unauthenticated("missing or invalid token")),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut addresses = Vec::new();
    for _ in 0..3 {
        // The first interceptor is the outermost, so rejected requests are logged too.
        let server = Server::builder().interceptor(log).interceptor(authenticate);
        let server = server.add_service(GreeterServer::new(Polite)).bind("127.0.0.1:0").await?;
        addresses.push(server.local_addr().to_string());
        tokio::spawn(server.serve());
    }

    let configuration = Configuration::builder().nodes(addresses).connect().await?;

    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", TOKEN.parse()?);
    configuration
        .greet("Ada".into())
        .metadata(metadata)
        .inspect_replies(|reply, node| println!("client: node {} replied {reply:?}", node.id()))
        .all()
        .await?;

    let error = configuration.greet("Eve".into()).all().await.expect_err("the request has no token");
    println!("without a token: {error}");

    Ok(())
}
