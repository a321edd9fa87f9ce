//! Tests the current client and server against the recorded traffic of the last release, which is stored in
//! `recorded/<release>/`.
//!
//! To record a release, run this at its commit: `GORUMS_RELEASE=<release> cargo test --test releases --
//! --ignored`.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, reason = "only tests use this")]

mod meaning;
mod recording;
mod replay;
mod script;

use std::fs;
use std::path::{Path, PathBuf};

use crate::recording::Side;

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/recorded");

#[tokio::test(start_paused = true)]
async fn server_replies_match_last_release() {
    replay_all(Side::Server).await;
}

#[tokio::test(start_paused = true)]
async fn client_requests_match_last_release() {
    replay_all(Side::Client).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "writes the recordings for a new release"]
async fn record() {
    let release = std::env::var("GORUMS_RELEASE").expect("set GORUMS_RELEASE to the name of the release");
    recording::record_all(&Path::new(RECORDED).join(release)).await;
}

async fn replay_all(under_test: Side) {
    for file in entries(Path::new(RECORDED)).iter().flat_map(|release| entries(release)) {
        eprintln!("{}", file.display());
        let conversation = file.file_stem().unwrap().to_str().unwrap();
        let steps = recording::parse(&fs::read_to_string(&file).unwrap());
        replay::replay(conversation, &steps, under_test).await;
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!entries.is_empty(), "{} is empty", directory.display());
    entries.sort();
    entries
}
