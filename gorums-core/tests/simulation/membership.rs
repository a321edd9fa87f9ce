//! Registers on members that are replaced, crash and are cut off from one another: they stay linearizable, and calls go on.

#[path = "membership/clusters.rs"]
mod clusters;
#[path = "membership/history.rs"]
mod history;
#[path = "membership/node.rs"]
mod node;
#[path = "membership/world.rs"]
mod world;

use crate::check;

/// How many seeds are run by default.
const SEEDS: u64 = 8;
const FATES: [&str; 5] = ["operation", "failed operation", "change", "failed change", "crash"];

#[test]
fn registers_stay_linearizable_while_their_members_change() {
    check(SEEDS, (20, &FATES), |seed, details| {
        let (history, stuck) = world::run(seed);
        let wrong = history.wrong().or(stuck).map(|wrong| {
            let events = if details { history.events.join("\n") } else { String::new() };
            let again = format!("GORUMS_SEED={seed} cargo test -p gorums-core --test simulation members");
            format!("\nseed {seed}: {wrong}\n{again}\n{events}")
        });
        (history.seen, wrong)
    });
}

#[test]
fn the_same_seed_changes_the_same_members() {
    let events = || world::run(1).0.events;
    let (first, second) = (events(), events());
    let differs = first.iter().zip(&second).find(|(first, second)| first != second);
    assert!(differs.is_none() && first.len() == second.len(), "{differs:#?}");
}

#[test]
fn nothing_crosses_between_clusters_that_swap_addresses() {
    let fates = ["quorum", "no quorum", "change", "mixed list", "both have ids", "replies without a view"];
    check(40, (5, &fates), |seed, _| {
        let (seen, wrong) = clusters::run(seed);
        (seen, wrong.first().map(|wrong| format!("GORUMS_SEED={seed}: {wrong}\n")))
    });
}
