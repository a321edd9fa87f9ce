//! A rolling upgrade from the last release.

use common::testing::upgrade::Cluster;

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn rolling_upgrade_loses_no_writes() {
    Cluster::new(env!("CARGO_BIN_EXE_storage")).upgrade_store();
}

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn rolling_upgrade_with_tls_loses_no_writes() {
    Cluster::new(env!("CARGO_BIN_EXE_storage")).with_tls().upgrade_store();
}
