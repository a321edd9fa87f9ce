//! A service with only rpcs has no client for configurations. tonic's modules do not exist either.

mod stubs {
    #[gorums::service]
    pub trait Greeter {
        async fn greet(&self, name: String) -> Result<String, gorums::Status>;
    }
}

use stubs::GreeterClient;
use stubs::greeter_server::GreeterServer;

fn main() {}
