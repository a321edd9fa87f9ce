//! A quorum call that does not say how many nodes it waits for. A multicast waits for all.

use gorums::{Configuration, ServerContext, Status};

#[gorums::service]
trait Storage {
    #[quorumcall]
    async fn read(&self, ctx: &ServerContext, req: u64) -> Result<u64, Status>;

    #[multicast]
    async fn tell(&self, ctx: &ServerContext, req: u64);
}

async fn calls(configuration: &Configuration) {
    let _ = configuration.read(1).await;
    let _ = configuration.tell(1).await;
}

fn main() {}
