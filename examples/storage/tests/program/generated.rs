//! Checks that the code generated from the proto files is up to date. The code is checked in, because that
//! makes the first build about 20% shorter.
//!
//! Run `BLESS=1 cargo test -p storage generated` to regenerate it. The same `gorums_gen` call works in a
//! `build.rs`.

use std::fs;
use std::path::Path;

#[test]
fn the_generated_code_is_up_to_date() {
    let checked_in = Path::new("proto/generated");
    let scratch = tempfile::tempdir().unwrap();
    let out = if std::env::var_os("BLESS").is_some() { checked_in } else { scratch.path() };

    gorums_gen::configure()
        .out_dir(out)
        // Use `Bytes` for keys and values, so that they are shared instead of copied.
        .bytes(".storage")
        // Make versions comparable: a greater version is newer.
        .type_attribute(".storage.Version", "#[derive(PartialOrd, Ord)]")
        // Generate a plain gRPC service for clients in other languages.
        .grpc_service("storage.KeyValue")
        .grpc_generator(tonic_prost_build::configure().build_client(false).service_generator())
        .compile_protos(&["proto/storage.proto", "proto/registers.proto", "proto/kv.proto"], &["proto"])
        .unwrap();

    for name in ["proto.rs", "storage.rs"] {
        let read = |directory: &Path| fs::read_to_string(directory.join(name)).unwrap().replace('\r', "");
        assert!(
            read(checked_in) == read(out),
            "{name} is out of date: run `BLESS=1 cargo test -p storage generated`"
        );
    }
}
