//! Calls as one writes them for tonic.

use gorums::{Configuration, QuorumError, Status};

#[gorums::service]
trait Greeter {
    #[quorumcall]
    async fn greet(&self, name: String) -> Result<String, Status>;
}

async fn connect() {
    let _ = GreeterClient::connect("http://127.0.0.1:9001").await;
}

async fn wrap(configuration: &Configuration) {
    let _ = configuration.all().greet(tonic::Request::new(String::new())).await;
}

async fn unwrap(configuration: &Configuration) -> Result<String, QuorumError> {
    Ok(configuration.all().greet(String::new()).await?.into_inner())
}

fn main() {}
