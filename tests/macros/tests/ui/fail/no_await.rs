//! `?` on a call that is not awaited.

use gorums::{Configuration, QuorumError, Status};

#[gorums::service]
trait Storage {
    #[quorumcall]
    async fn read(&self, key: u64) -> Result<u64, Status>;
}

async fn calls(configuration: &Configuration) -> Result<(), QuorumError> {
    configuration.all().read(1)?;
    configuration.read(1).majority()?;
    Ok(())
}

fn main() {}
