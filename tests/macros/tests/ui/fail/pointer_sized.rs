//! Protobuf has no pointer-sized integers, so the errors suggest `u64` and `i64`.

use gorums::Status;

#[gorums::service]
trait Storage {
    async fn size(&self, key: String) -> Result<usize, Status>;

    async fn seek(&self, offset: isize) -> Result<u64, Status>;

    async fn truncate(&self, length: usize, key: String) -> Result<(), Status>;
}

fn main() {}
