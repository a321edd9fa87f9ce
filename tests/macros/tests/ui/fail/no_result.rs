//! Each error names the `Result` to write.

#[gorums::service]
trait Storage {
    #[quorumcall]
    async fn count(&self) -> u64;

    #[quorumcall]
    async fn get(&self, key: String) -> Option<Vec<u8>>;

    #[quorumcall]
    async fn put(&self, key: String);

    async fn name(&self) -> &str;

    async fn bare(&self) -> Result;

    #[rpc(stream)]
    async fn watch(&self, updates: Updates<u64>) -> u64;
}

fn main() {}
