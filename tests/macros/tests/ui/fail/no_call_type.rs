//! A method without `#[quorumcall]` is an rpc, which only a node has.

use gorums::{Configuration, Status};

#[gorums::service]
trait Storage {
    async fn read(&self, key: String) -> Result<u64, Status>;
}

async fn calls(configuration: &Configuration) {
    let _ = configuration.all().read(String::new()).await;
    let _ = configuration.read(String::new()).majority().await;
}

fn main() {}
