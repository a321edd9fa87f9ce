//! Runs each of the guide's recipes, exactly as printed, through the outages in the
//! [`harness`](crate::harness).
//!
//! The tests are in the `outages` directory. `build/recipes.rs` replaces each `recipe!(..)` in them with a
//! code block from the guide.

macro_rules! recipe_test_modules {
    ($($page:ident)*) => {$(
        #[allow(clippy::pedantic, clippy::print_stdout, unreachable_pub, unused_variables, reason = "the code of the pages")]
        #[allow(clippy::unnecessary_to_owned, reason = "it overlooks that spawned tasks need their own nodes")]
        mod $page {
            include!(concat!(env!("OUT_DIR"), "/outages/", stringify!($page), ".rs"));
        }
    )*};
}

recipe_test_modules!(calls event_loop lasting_retries quorums symmetric tutorial);

/// Pages and blocks that contain async code, but no protocol that users would copy.
const NOT_RECIPES: &[&str] = &[
    // Code that only sets up servers, clients or tests.
    "first-cluster.md",
    "first-simulation.md",
    "grpc.md",
    "load.md#simulating-latency-and-overload",
    "quick-start.md",
    "systems.md#committees",
    "systems.md#creating-a-system",
    "systems.md#server-identity",
    "testing.md",
    // Code that only demonstrates individual calls.
    "calls.md#calling-one-node",
    "calls.md#configurations/2",
    "calls.md#one-way-messages",
    "calls.md#quorum-calls",
    "calls.md#reading-replies-as-they-arrive",
    "calls.md#server-side-interceptors",
    "calls.md#streaming-calls",
    "calls.md#streaming-calls/2",
    "failures.md",
    "introduction.md",
    "operations.md#concurrent-calls",
    "options.md#call-options",
    "options.md#failover",
    "options.md#rounds",
    "options.md#skipping-nodes-that-lack-a-value",
    "ordering.md",
    "systems.md#callbacks",
    "services.md",
];

/// Recipes that are tested without `recipe!`.
const TESTED_OTHERWISE: &[&str] = &[
    // This block has a deliberate bug. `outages/tutorial.rs` runs it with the fix from the next page.
    "first-protocol.md#writing-the-protocol",
    // These recipes need certificates, tokens or membership changes, so they have their own tests.
    "security.md",
    "systems.md#setting-up-nodes",
];

#[test]
fn each_recipe_has_a_test() {
    let is_listed = |block: &str| {
        let page = block.split('#').next().unwrap();
        NOT_RECIPES.iter().chain(TESTED_OTHERWISE).any(|listed| [block, page].contains(listed))
    };

    let untested = include_str!(concat!(env!("OUT_DIR"), "/outages/untested.txt"));
    let missing: Vec<_> = untested.lines().filter(|block| !is_listed(block)).collect();
    assert!(
        missing.is_empty(),
        "add a test to tests/pages/outages, or a line to NOT_RECIPES, for {missing:?}"
    );
}
