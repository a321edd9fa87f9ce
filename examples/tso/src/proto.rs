//! Code that `build.rs` generates from `proto/tso.proto`.

gorums::include_proto!("tso");
