//! With protobuf, an `Option` or a `Vec` cannot be a reply, or the only argument. With CBOR, it can.

use gorums::Status;

#[gorums::service]
trait Storage {
    async fn get(&self, key: String) -> Result<Option<u64>, Status>;

    async fn keys(&self) -> Result<Vec<String>, Status>;
}

#[gorums::service(codec = "cbor")]
trait Remedy {
    async fn get(&self, key: String) -> Result<Option<u64>, Status>;

    async fn keys(&self) -> Result<Vec<String>, Status>;
}

fn main() {}
