//! The code that `build.rs` generates from the files in `proto/`.

gorums::include_proto!("raft");
