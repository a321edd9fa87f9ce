//! Tests for `sim::agree`.

use std::future::pending;

use gorums::testing::sim::{self, Host, Sim};
use tokio::time::sleep;

use crate::{MS, SECOND, one_seed, run_once};

/// Adds a node that reports `value` for `key` after `id` tenths of a second.
fn add_reporter(sim: &Sim, id: u32, key: &'static str, value: u32) -> Host {
    sim.node(id, async move |_| {
        sleep(id * 100 * MS).await;
        sim::agree(key, value);
        pending().await
    })
}

#[test]
fn equal_values_and_different_keys_pass() {
    run_once(async |sim| {
        add_reporter(&sim, 1, "first", 7);
        add_reporter(&sim, 2, "first", 7);
        add_reporter(&sim, 3, "second", 8);
        sleep(SECOND).await;
    });
}

#[test]
fn failure_names_both_hosts_values_and_times() {
    let result = one_seed().try_run(async |sim| {
        add_reporter(&sim, 1, "slot", 7);
        add_reporter(&sim, 2, "slot", 8);
        sleep(SECOND).await;
    });

    assert_eq!(
        result.unwrap_err().reason(),
        "there is no agreement on \"slot\":\n  at 0.100 s, node1 reported 7\n  at 0.200 s, node2 reported 8"
    );
}

#[test]
fn host_must_agree_with_itself_after_a_restart() {
    let result = one_seed().try_run(async |sim| {
        let node = sim.node(1, async |host| {
            sim::agree("vote", host.starts());
            pending().await
        });
        sleep(SECOND).await;
        node.restart();
        sleep(SECOND).await;
    });

    let failure = result.unwrap_err();
    assert!(failure.reason().ends_with("at 1.000 s, node1 (after restart 1) reported 2"), "{failure}");
}

#[test]
fn both_twins_are_exempt() {
    run_once(async |sim| {
        sim.twins(1, async |host| {
            sim::agree("slot", u32::from(host.is_twin()));
            pending().await
        });
        add_reporter(&sim, 2, "slot", 7);
        add_reporter(&sim, 3, "slot", 7);
        sleep(SECOND).await;
    });
}

#[test]
fn reports_after_a_crash_are_ignored() {
    run_once(async |sim| {
        sim.node(1, async |host| {
            host.crash();
            sim::agree("slot", 6);
            pending().await
        });
        add_reporter(&sim, 2, "slot", 7);
        add_reporter(&sim, 3, "slot", 7);
        sleep(SECOND).await;
    });
}

#[test]
fn runs_do_not_share_reports() {
    one_seed().fixed_seeds(1..4).may_compare_nothing().run(async |sim| sim::agree("seed", sim.seed()));
}

#[test]
fn failure_shows_only_the_difference_between_long_values() {
    let result = one_seed().try_run(async |_| {
        let padding = "é".repeat(50_000);
        sim::agree(&padding, format!("{padding}first{padding}"));
        sim::agree(&padding, format!("{padding}second{padding}"));
    });

    let failure = result.unwrap_err();
    let reason = failure.reason();
    assert!(reason.chars().count() < 1_000, "{} bytes", reason.len());
    assert!(reason.contains("éfirsté"), "{reason}");
    assert!(reason.contains("ésecondé"), "{reason}");
    assert!(reason.contains("at character 50002"), "{reason}");
}
