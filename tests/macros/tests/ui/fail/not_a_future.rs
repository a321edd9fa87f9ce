//! A call on `all()` and a one-way message can be awaited, but are not futures.

use futures_util::future::join_all;
use gorums::{Configuration, Status};

#[gorums::service]
trait Storage {
    #[quorumcall]
    async fn read(&self, key: u64) -> Result<u64, Status>;

    #[multicast]
    async fn forget(&self, key: u64);
}

/// Has the bound of `tokio::spawn` and `join_all`. With those, the errors would contain paths of this machine.
fn spawn(_: impl Future) {}

fn mistakes(configuration: &Configuration) {
    spawn(configuration.all().read(1));
    spawn(configuration.forget(1));
}

async fn remedies(configuration: &Configuration) {
    join_all([configuration.all().read(1).into_future()]).await;
    tokio::spawn(configuration.all().read(1).into_future());
    tokio::spawn(configuration.read(1).all());
    tokio::spawn(configuration.forget(1).into_future());
}

fn main() {}
