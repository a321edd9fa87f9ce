//! Tests a rolling upgrade from the last release.
#![allow(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::collections::BTreeSet;
use std::sync::Mutex;

use common::testing::upgrade::Cluster;

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn timestamps_increase_during_rolling_upgrade() {
    upgrade(&Cluster::new(env!("CARGO_BIN_EXE_tso")));
}

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn timestamps_increase_during_rolling_upgrade_with_tls() {
    upgrade(&Cluster::new(env!("CARGO_BIN_EXE_tso")).with_tls());
}

fn upgrade(cluster: &Cluster) {
    let granted = Mutex::new(BTreeSet::new());

    cluster.upgrade("stress running --clients 2 --duration 12s", |version| {
        let before = granted.lock().unwrap().last().copied();
        let timestamp = cluster.number(version, "get");
        assert!(Some(timestamp) > before, "{timestamp} came after {before:?}");
        assert!(granted.lock().unwrap().insert(timestamp), "{timestamp} was granted twice");
    });
}
