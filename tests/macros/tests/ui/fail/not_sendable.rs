//! What is missing of an argument or an error is told where it is named.

use gorums::Status;

#[derive(Clone, Default)]
struct Plain;

#[gorums::service]
trait Storage {
    async fn field(&self, key: String, value: Plain) -> Result<(), Status>;

    #[rpc(codec = "cbor")]
    async fn element(&self, key: String, value: Plain) -> Result<(), Status>;

    async fn error(&self) -> Result<u64, String>;
}

fn main() {}
