//! With protobuf, an `Option`, a `Vec`, an array or a tuple cannot be a reply, or the only argument. With CBOR, it can.

use gorums::Status;

#[gorums::service]
trait Storage {
    async fn get(&self, key: String) -> Result<Option<u64>, Status>;

    async fn keys(&self) -> Result<Vec<String>, Status>;

    async fn find(&self, digest: [u8; 32]) -> Result<(String, u64), Status>;

    async fn sign(&self, digest: [u8; 32], key: String) -> Result<(), Status>;
}

#[gorums::service(codec = "cbor")]
trait Remedy {
    async fn get(&self, key: String) -> Result<Option<u64>, Status>;

    async fn keys(&self) -> Result<Vec<String>, Status>;

    async fn find(&self, digest: [u8; 32]) -> Result<(String, u64), Status>;

    async fn sign(&self, digest: [u8; 32], key: String) -> Result<(), Status>;
}

fn main() {}
