//! Each error names the owned type to write.

#[gorums::service]
trait Storage {
    async fn text(&self, key: &str) -> Result<&'static str, Status>;

    async fn slices(&self, value: &[u8], keys: &[&str]) -> Result<(), Status>;

    async fn others(&self, path: &Path, map: &mut std::collections::HashMap<String, Vec<u8>>) -> Result<(), Status>;

    async fn inside(&self, key: Option<&str>) -> Result<(), Status>;
}

fn main() {}
