//! Generates the messages and services from the proto files, without requiring `protoc`.

fn main() -> Result<(), gorums_gen::Error> {
    let files = ["log", "peer", "kv", "admin", "identity", "roster", "history", "members"]
        .map(|name| format!("proto/{name}.proto"));

    // Use `Bytes` so that the network, the log and replication share a value instead of copying it.
    gorums_gen::configure().bytes(".").compile_protos(&files, &["proto"])
}
