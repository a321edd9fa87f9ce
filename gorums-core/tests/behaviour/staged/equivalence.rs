//! A staged call has the same outcome as a plain call, however the nodes respond.

use gorums_core::{QuorumError, QuorumErrorKind, ReplySet, Stage};
use proptest::prelude::*;
use tokio::time::sleep;

use crate::staged::cluster::{Action, MS, Nodes};

#[derive(Clone, Copy, Debug)]
enum Terminal {
    First,
    Majority,
    All,
    Threshold(usize),
    /// A quorum function that needs this many successful replies.
    Function(usize),
}

fn action() -> impl Strategy<Value = Action> {
    let some_ms = (0..30_u32).prop_map(|ms| ms * MS);
    prop_oneof![
        4 => some_ms.clone().prop_map(Action::Reply),
        2 => some_ms.prop_map(Action::Fail),
        1 => Just(Action::Hang),
    ]
}

fn stage() -> impl Strategy<Value = Stage> {
    let delay = prop_oneof![
        (0..60_u32).prop_map(|ms| Stage::balanced_after(ms * MS)),
        Just(Stage::balanced().in_order()),
        Just(Stage::balanced()),
    ];
    (delay, prop::option::of(0..7_usize)).prop_map(|(stage, size)| match size {
        Some(size) => stage.size(size),
        None => stage,
    })
}

fn terminal() -> impl Strategy<Value = Terminal> {
    prop_oneof![
        Just(Terminal::First),
        Just(Terminal::Majority),
        Just(Terminal::All),
        (0..7_usize).prop_map(Terminal::Threshold),
        (1..6_usize).prop_map(Terminal::Function),
    ]
}

fn function(count: usize) -> impl FnMut(&mut ReplySet<u64>) -> Option<u64> {
    move |replies| (replies.success_count() >= count).then_some(0)
}

async fn plain(nodes: &Nodes, terminal: Terminal) -> Result<u64, QuorumError> {
    let call = nodes.call();
    match terminal {
        Terminal::First => call.first().await,
        Terminal::Majority => call.majority().await,
        Terminal::All => call.all().await,
        Terminal::Threshold(replies) => call.threshold(replies).await,
        Terminal::Function(count) => call.quorum(function(count)).await,
    }
}

async fn staged(nodes: &Nodes, stage: Stage, terminal: Terminal) -> Result<u64, QuorumError> {
    let call = nodes.call().staged(stage);
    match terminal {
        Terminal::First => call.first().await,
        Terminal::Majority => call.majority().await,
        Terminal::All => call.all().await,
        Terminal::Threshold(replies) => call.threshold(replies).await,
        Terminal::Function(count) => call.quorum(function(count)).await,
    }
}

/// Returns the kind of error, or `None` if the call succeeded. Also asserts that an error accounts for every
/// node.
fn outcome(result: Result<u64, QuorumError>, size: usize) -> Option<QuorumErrorKind> {
    let error = result.err()?;
    assert_eq!(error.nodes().len() + error.replies(), size, "{error}");
    Some(error.kind())
}

proptest! {
    #[test]
    fn staged_and_plain_calls_have_the_same_outcome(
        actions in prop::collection::vec(action(), 1..7),
        calls in prop::collection::vec((stage(), terminal()), 1..4),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let size = actions.len();
            let nodes = Nodes::unmeasured(size as u32).await;
            actions.iter().enumerate().for_each(|(index, action)| nodes.set(index + 1, *action));

            for (stage, terminal) in calls {
                let expected = outcome(plain(&nodes, terminal).await, size);
                nodes.assert_idle();
                let actual = outcome(staged(&nodes, stage, terminal).await, size);
                nodes.assert_idle();
                assert_eq!(actual, expected, "{stage:?} {terminal:?}");
            }

            sleep(1_000 * MS).await;
            nodes.finish().await;
        });
    }
}
