//! Checks every rule against a naive model. A rule must agree with the model, report success or impossibility
//! at the earliest possible reply, and never change its verdict afterwards.

mod placement;

use std::fmt::Debug;

use proptest::prelude::*;

use super::*;
use crate::Quorum;
use crate::error::{ErrorClass, Fault, NodeError, NodeErrorKind};
use crate::id::NodeId;
use crate::quorum::newest::Versioned;
use crate::quorum::outstanding::Has;

/// A node and its reply, or `None` if the node failed.
type Response = (NodeId, Option<u8>);

/// The number of distinct values that a node can reply with.
const VALUES: u8 = 3;
/// The id of a node that is not in any configuration.
const UNKNOWN_NODE: u32 = 99;

fn node(id: u32) -> NodeId {
    NodeId::new(id).unwrap()
}

fn nodes(size: u32) -> Vec<NodeId> {
    (1..=size).map(node).collect()
}

fn reply((node, value): Response) -> Result<u8, NodeError> {
    value.ok_or_else(|| Fault::sent(NodeErrorKind::ConnectionLost, None).at(node, "host:1".into()))
}

/// Generates replies from up to five nodes, in any order.
fn replies() -> impl Strategy<Value = Vec<Response>> {
    (1..=5_u32).prop_flat_map(|size| Just(nodes(size)).prop_shuffle()).prop_flat_map(|nodes| {
        let values = prop::collection::vec(prop::option::weighted(0.7, 0..VALUES), nodes.len());
        values.prop_map(move |values| nodes.iter().copied().zip(values).collect())
    })
}

/// Returns whether some combination of replies from the `outstanding` nodes would make the model decide.
fn can_decide(
    so_far: &mut Vec<Response>,
    outstanding: &[NodeId],
    model: &impl Fn(&[Response]) -> bool,
) -> bool {
    let Some((next, rest)) = outstanding.split_first() else { return model(so_far) };
    std::iter::once(None).chain((0..VALUES).map(Some)).any(|value| {
        so_far.push((*next, value));
        let decides = can_decide(so_far, rest, model);
        so_far.pop();
        decides
    })
}

/// Feeds replies to a rule, and compares each verdict with the model. Also checks that the rule ignores
/// duplicate replies and replies from unknown nodes.
fn check<R: QuorumRule<u8>>(
    mut rule: R,
    replies: &[Response],
    model: impl Fn(&[Response]) -> bool,
) -> Result<Option<R::Output>, TestCaseError> {
    let mut nodes: Vec<_> = replies.iter().map(|(node, _)| *node).collect();
    nodes.sort_unstable();
    let mut last = rule.begin(&nodes);

    for seen in 0..=replies.len() {
        let (so_far, remaining) = replies.split_at(seen);
        let outstanding: Vec<_> = remaining.iter().map(|(node, _)| *node).collect();
        let expected = if model(so_far) {
            "Decided"
        } else if can_decide(&mut so_far.to_vec(), &outstanding, &model) {
            "Undecided"
        } else {
            "Impossible"
        };
        let got = format!("{last:?}");
        prop_assert!(
            got.starts_with(expected),
            "expected {expected}, got {got} after {so_far:?}; remaining: {remaining:?}"
        );

        let Some(&next) = remaining.first() else { break };
        let verdict = rule.reply(next.0, reply(next));
        if last != Verdict::Undecided {
            prop_assert_eq!(&verdict, &last, "a final verdict changed");
        }
        last = verdict;

        for extra in [(next.0, Some(0)), (node(UNKNOWN_NODE), Some(0)), (node(UNKNOWN_NODE), None)] {
            prop_assert_eq!(&rule.reply(extra.0, reply(extra)), &last, "{:?} should be ignored", extra);
        }
    }

    let output = rule.output();
    prop_assert_eq!(output.is_some(), last == Verdict::Decided);
    Ok(output)
}

fn successes(replies: &[Response]) -> Vec<(NodeId, u8)> {
    replies.iter().filter_map(|(node, value)| value.map(|value| (*node, value))).collect()
}

fn succeeded(replies: &[Response], node: NodeId) -> bool {
    replies.iter().any(|reply| reply.0 == node && reply.1.is_some())
}

fn all_of(replies: &[Response], quorum: &[NodeId]) -> bool {
    quorum.iter().all(|node| succeeded(replies, *node))
}

/// Checks the `gather` rule for `system`, including that its output contains every success.
fn check_gather<S: QuorumSystem>(
    system: S,
    replies: &[Response],
    model: impl Fn(&[Response]) -> bool,
) -> Result<(), TestCaseError> {
    let output = check(gather(system), replies, model)?;
    prop_assert!(output.is_none_or(|output| output == successes(replies)));
    Ok(())
}

/// Returns the size of the largest group of successful replies with equal keys.
fn largest_group(replies: &[Response], key: impl Fn(u8) -> u8) -> usize {
    let count = |wanted| successes(replies).iter().filter(|(_, value)| key(*value) == wanted).count();
    (0..VALUES).map(count).max().unwrap_or(0)
}

/// A quorum system defined by a function. Code that uses it cannot tell whether it is a simple threshold, and
/// so must take the general path.
struct Opaque<'a>(&'a dyn Fn(&[NodeId], Has<'_>) -> bool);

impl QuorumSystem for Opaque<'_> {
    fn is_quorum(&self, nodes: &[NodeId], has: Has<'_>) -> bool {
        self.0(nodes, has)
    }
}

fn quorums() -> impl Strategy<Value = Vec<Vec<NodeId>>> {
    prop::collection::vec(prop::collection::vec((1..=6_u32).prop_map(node), 1..4), 0..4)
}

proptest! {
    #[test]
    fn counting_quorums_match_model(replies in replies(), needed in 0..7_usize) {
        let size = replies.len();
        check_gather(Quorum::First, &replies, |so_far| !successes(so_far).is_empty())?;
        check_gather(Quorum::Majority, &replies, |so_far| 2 * successes(so_far).len() > size)?;
        check_gather(Quorum::All, &replies, |so_far| successes(so_far).len() == size)?;
        check_gather(Quorum::Threshold(needed), &replies, |so_far| successes(so_far).len() >= needed.max(1))?;
    }

    #[test]
    fn byzantine_quorums_match_model(replies in replies(), faults in 0..3_usize) {
        let size = replies.len();
        // Any two sets of this size have more than `faults` nodes in common.
        let model = |so_far: &[Response]| size > 3 * faults && 2 * successes(so_far).len() > size + faults;
        check_gather(Byzantine { faults }, &replies, model)?;
    }

    #[test]
    fn weighted_quorums_match_model(replies in replies(), weights in prop::collection::vec(0..4_u64, 1..7), needed in 0..9_u64) {
        let weight = |so_far: &[Response]| -> u64 {
            (1..).zip(&weights).filter(|(id, _)| succeeded(so_far, node(*id))).map(|(_, weight)| *weight).sum()
        };
        let system = Weighted::new((1..).map(node).zip(weights.iter().copied()));
        let total: u64 = weights.iter().sum();

        check_gather(system.clone(), &replies, |so_far| 2 * weight(so_far) > total)?;
        check_gather(system.needing(needed), &replies, |so_far| weight(so_far) >= needed.max(1))?;
    }

    #[test]
    fn grid_quorums_match_model(replies in replies(), height in 1..=2_u32, width in 1..=3_u32) {
        let at = |row: u32, column: u32| node(row * width + column + 1);
        let grid = Grid::new((0..height).map(|row| (0..width).map(move |column| at(row, column)))).unwrap();
        let row = |so_far: &[Response]| (0..height).any(|row| (0..width).all(|column| succeeded(so_far, at(row, column))));
        let column = |so_far: &[Response]| (0..width).any(|column| (0..height).all(|row| succeeded(so_far, at(row, column))));

        check_gather(grid.rows(), &replies, row)?;
        check_gather(grid.columns(), &replies, column)?;
        check_gather(grid.rows().and(grid.columns()), &replies, |so_far| row(so_far) && column(so_far))?;
        check_gather(grid.rows().or(grid.columns()), &replies, |so_far| row(so_far) || column(so_far))?;
    }

    #[test]
    fn listed_quorums_match_model(replies in replies(), quorums in quorums()) {
        let system = Quorums::new(quorums.clone());
        check_gather(&system, &replies, |so_far| quorums.iter().any(|quorum| all_of(so_far, quorum)))?;
    }

    #[test]
    fn matching_rules_wait_for_enough_equal_replies(replies in replies(), needed in 0..5_usize) {
        let enough = needed.max(1);
        let same = |key: fn(u8) -> u8| move |so_far: &[Response]| largest_group(so_far, key) >= enough;
        let by_value = check(matching(needed), &replies, same(|value| value))?;
        let by_hash = check(matching_by_hash(needed), &replies, same(|value| value))?;
        prop_assert_eq!(&by_value, &by_hash);

        if let Some(output) = by_value {
            let (_, value) = output[0];
            let same: Vec<_> = successes(&replies).into_iter().filter(|(_, other)| *other == value).collect();
            prop_assert_eq!(output, same, "the output is exactly the matching replies");
        }

        check(matching_by(needed, |value: &u8| value % 2), &replies, same(|value| value % 2))?;
    }

    #[test]
    fn newest_returns_highest_value_and_its_holders(replies in replies(), quorums in quorums()) {
        let size = replies.len();
        let output = check(newest(|value: &u8| *value), &replies, |so_far| 2 * successes(so_far).len() > size)?;
        if let Some(newest) = output {
            let all = successes(&replies);
            let value = all.iter().map(|(_, value)| *value).max().unwrap();
            let holders: Vec<_> = all.iter().filter(|reply| reply.1 == value).map(|reply| reply.0).collect();
            prop_assert_eq!(newest.value, value);
            prop_assert_eq!(&newest.holders, &holders);
            prop_assert_eq!(newest.needs_write_back, 2 * holders.len() <= size);
        }

        let rule = newest_of(Quorum::First, Quorums::new(quorums.clone()), |value: &u8| *value);
        if let Some(newest) = check(rule, &replies, |so_far| !successes(so_far).is_empty())? {
            let is_held = quorums.iter().any(|quorum| quorum.iter().all(|node| newest.holders.contains(node)));
            prop_assert_eq!(newest.needs_write_back, !is_held);
        }
    }

    #[test]
    fn and_or_and_map_combinators_match_model(replies in replies(), quorums in quorums(), needed in 1..4_usize) {
        let listed = || gather(Quorums::new(quorums.clone()));
        let first = |so_far: &[Response]| quorums.iter().any(|quorum| all_of(so_far, quorum));
        let second = |so_far: &[Response]| largest_group(so_far, |value| value) >= needed;

        let both = check(listed().and(matching(needed)), &replies, |so_far| first(so_far) && second(so_far))?;
        prop_assert!(both.is_none_or(|(gathered, same)| gathered.len() >= same.len()));

        let either = check(listed().or(matching(needed)), &replies, |so_far| first(so_far) || second(so_far))?;
        // The first rule wins even if it decides after the second.
        prop_assert_eq!(matches!(either, Some(OneOf::First(_))), first(&replies));

        let counted = check(listed().map(|gathered| gathered.len()), &replies, first)?;
        prop_assert!(counted.is_none_or(|count| count == successes(&replies).len()));
    }

    /// Compares `disjoint_quorums` with a brute-force search over all pairs of subsets.
    #[test]
    fn disjoint_quorums_matches_brute_force(first in quorums(), second in quorums(), old in 1..=5_u32, new in 1..=6_u32, weights: [u8; 5]) {
        let weights = weights.iter().map(|weight| u64::from(weight % 4));
        let weighted = Weighted::new((1..).map(node).zip(weights));
        let first = Quorums::new(first);
        let second = Quorums::new(second);
        let old = nodes(old);
        let new = nodes(new).split_off(new as usize / 3);

        compare(&first, &old, &second, &new)?;
        compare(&Quorum::Majority, &old, &Quorum::Majority, &new)?;
        compare(&weighted, &old, &first.clone().or(weighted.clone()), &old)?;
        compare(&Quorum::Threshold(2), &old, &weighted, &new)?;
    }
}

/// Checks that `disjoint_quorums` finds a valid pair exactly when a brute-force search does.
fn compare<A: QuorumSystem + Debug, B: QuorumSystem + Debug>(
    first: &A,
    first_nodes: &[NodeId],
    second: &B,
    second_nodes: &[NodeId],
) -> Result<(), TestCaseError> {
    // A set is a bit mask, indexed by node id.
    let has = |set: u32, nodes: &[NodeId], node: NodeId| nodes.contains(&node) && set >> node.get() & 1 == 1;
    let is_first = |set: u32| first.is_quorum(first_nodes, &|node| has(set, first_nodes, node));
    let is_second = |set: u32| second.is_quorum(second_nodes, &|node| has(set, second_nodes, node));
    let sets = || (0..1_u32 << 6).map(|set| set << 1);
    let exists = sets().filter(|set| is_first(*set)).any(|set| {
        sets().any(|other| {
            let intersects =
                first_nodes.iter().any(|&node| has(set, first_nodes, node) && has(other, second_nodes, node));
            !intersects && is_second(other)
        })
    });

    let found = disjoint_quorums((first, first_nodes), (second, second_nodes)).unwrap();
    prop_assert_eq!(found.is_some(), exists, "{:?}: {:?} {:?}", found, first, second);
    if let Some(found) = found {
        prop_assert!(!found.first.iter().any(|node| found.second.contains(node)));
        prop_assert!(first.is_quorum(first_nodes, &|node| found.first.contains(&node)));
        prop_assert!(second.is_quorum(second_nodes, &|node| found.second.contains(&node)));
    }
    Ok(())
}

#[derive(Debug, PartialEq)]
struct Value(u8);

impl Versioned for Value {
    type Version = u8;

    fn version(&self) -> u8 {
        self.0
    }
}

#[test]
fn newest_reply_picks_highest_version_even_if_it_arrives_last() {
    let mut rule = NewestReply::new(Quorum::Majority);
    rule.begin(&nodes(5));
    for (id, value) in [(1, Some(Value(1))), (2, None), (5, Some(Value(2)))] {
        rule.reply(node(id), Ok(value));
    }
    assert_eq!(rule.output(), Some(Some(Value(2))));
}

#[test]
fn or_awaits_its_first_rule_through_other_combinators() {
    /// Returns how many of the five nodes' replies the rule reads before it ends a grace period.
    fn replies_read(mut rule: impl QuorumRule<u8>, values: [u8; 5]) -> Option<u32> {
        rule.begin(&nodes(5));
        (1..=5).find(|&id| {
            let verdict = rule.reply(node(id), Ok(values[id as usize - 1]));
            verdict == Verdict::Decided && rule.awaits_preferred() == Some(false)
        })
    }

    let fast_or_slow = || matching(4).or(majority());
    for (values, expected) in [([7; 5], 4), ([7, 8, 7, 7, 7], 5), ([7, 8, 7, 8, 7], 4), ([7, 8, 9, 7, 7], 3)]
    {
        let expected = Some(expected);
        assert_eq!(replies_read(fast_or_slow(), values), expected);
        assert_eq!(replies_read(fast_or_slow().map(drop), values), expected);
        assert_eq!(replies_read(threshold(1).and(fast_or_slow()), values), expected);
        assert_eq!(replies_read(fast_or_slow().or(threshold(1)), values), expected);
        assert_eq!(replies_read(threshold(6).or(fast_or_slow()), values), expected);
        assert_eq!(replies_read(per_set([(nodes(5), fast_or_slow())]), values), expected);
    }

    assert_eq!(replies_read(threshold(1).and(majority()), [7; 5]), None);
}

#[test]
fn read_write_requires_intersecting_quorums() {
    let four = nodes(4);
    let grid = Grid::new([[node(1), node(2)], [node(3), node(4)]]).unwrap();
    assert!(ReadWrite::new(&four, grid.rows(), grid.rows().and(grid.columns())).is_ok());
    let error = ReadWrite::new(&four, grid.rows(), grid.columns()).unwrap_err();
    assert!(matches!(error, NoReadWrite::WritesMiss(_)), "{error}");

    let error = ReadWrite::new(&four, Quorum::Threshold(2), Quorum::Threshold(2)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "a read may miss a write: the quorums [1, 2] and [3, 4] have no node in common"
    );
    assert!(ReadWrite::new(&four, Quorum::Threshold(2), Quorum::Threshold(3)).is_ok());
    assert!(ReadWrite::new(&four, Quorum::First, Quorum::All).is_ok());

    // The 20-node limit only applies to systems that do more than count nodes.
    assert!(ReadWrite::new(&nodes(21), Quorum::Majority, Quorum::Majority).is_ok());
    assert!(ReadWrite::new(&nodes(100), Quorum::Threshold(34), Byzantine { faults: 33 }).is_ok());
    let error = ReadWrite::new(&nodes(21), grid.rows(), Quorum::Majority).unwrap_err();
    assert_eq!(error, NoReadWrite::TooManyNodes(TooManyNodes { nodes: 21 }));
}

#[test]
fn two_byzantine_quorums_have_a_correct_node_in_common() {
    for (faults, size) in [(1, 4), (1, 5), (1, 6), (2, 7), (2, 8)] {
        let nodes = nodes(size);
        // Assume the worst case, in which both quorums contain all lying nodes, and check the correct nodes
        // for overlap.
        let (liars, correct) = nodes.split_at(faults);
        let system = Byzantine { faults };
        let with_liars =
            Opaque(&|_, has| system.is_quorum(&nodes, &|node| liars.contains(&node) || has(node)));

        let found = disjoint_quorums((&with_liars, correct), (&with_liars, correct));
        assert_eq!(found, Ok(None), "{faults} of {size}");
        assert!(
            system.is_quorum(&nodes, &|node| correct.contains(&node)),
            "the correct nodes alone form a quorum"
        );
    }
}

#[test]
fn rejects_malformed_grids() {
    assert_eq!(Grid::new([vec![node(1), node(2)], vec![node(3)]]), Err(NoGrid));
    assert_eq!(Grid::new([[node(1), node(1)]]), Err(NoGrid));
    assert_eq!(Grid::new([vec![], vec![]]), Err(NoGrid));
    assert_eq!(Grid::new(Vec::<Vec<NodeId>>::new()), Err(NoGrid));
}

#[test]
fn impossible_verdict_explains_its_reason() {
    let mut rule = all::<u8>().or(matching(2));
    rule.begin(&nodes(2));
    let verdict = rule.reply(node(2), reply((node(2), None)));
    let Verdict::Impossible(reason) = verdict else { panic!("{verdict:?}") };
    assert_eq!(
        reason.to_string(),
        "there is no quorum without node 2, and 2 equal replies were needed, but at most 1 are possible"
    );

    let verdict = threshold::<u8>(4).begin(&nodes(3));
    let reason = Reason::NoQuorum { failed: Vec::new(), class: ErrorClass::Permanent };
    assert_eq!(verdict, Verdict::Impossible(reason));
}

#[test]
fn error_class_depends_on_which_failures_block_the_quorum() {
    use ErrorClass::{Permanent, SteppedDown, Transient};

    fn class(
        mut rule: impl QuorumRule<u8>,
        size: u32,
        replies: &[Result<u8, ErrorClass>],
    ) -> Option<ErrorClass> {
        rule.begin(&nodes(size));

        let fault = |class| match class {
            Transient => NodeErrorKind::ConnectionLost,
            SteppedDown => NodeErrorKind::Status(tonic::Status::failed_precondition("")),
            Permanent => NodeErrorKind::Decode,
        };
        let verdicts = nodes(size).into_iter().zip(replies).map(|(node, reply)| {
            let error = |class| Fault::sent(fault(class), None).at(node, "host:1".into());
            rule.reply(node, reply.map_err(error))
        });

        match verdicts.last() {
            Some(Verdict::Impossible(reason)) => reason.class(),
            verdict => panic!("{verdict:?}"),
        }
    }

    let of_majority = |replies: &[_]| class(majority(), 3, replies);
    assert_eq!(of_majority(&[Err(Permanent), Err(Transient)]), Some(Transient));
    assert_eq!(of_majority(&[Err(Permanent), Err(SteppedDown)]), Some(SteppedDown));
    assert_eq!(of_majority(&[Err(SteppedDown), Err(SteppedDown), Err(Transient)]), Some(SteppedDown));
    assert_eq!(of_majority(&[Err(Permanent), Err(Permanent), Err(Transient)]), Some(Permanent));

    let heavy = Weighted::new([(node(1), 3), (node(2), 1), (node(3), 1)]);
    assert_eq!(class(gather(heavy), 3, &[Err(SteppedDown), Err(Transient)]), Some(SteppedDown));

    // The failure is permanent if all nodes reply with different values. It is transient if one node failed,
    // because that node might return a matching value on a retry.
    assert_eq!(class(matching(2), 3, &[Ok(1), Ok(2), Err(Transient)]), Some(Transient));
    assert_eq!(class(matching(2), 3, &[Ok(1), Ok(2), Ok(3)]), Some(Permanent));

    let either = matching(2).or(all());
    assert_eq!(class(either, 3, &[Err(SteppedDown), Err(SteppedDown)]), Some(SteppedDown));
}

/// The total of three maximum weights does not fit in a `u64`.
#[test]
fn weight_sums_do_not_overflow() {
    let heavy = Weighted::new(nodes(3).into_iter().map(|node| (node, u64::MAX)));
    assert!(!heavy.is_quorum(&nodes(3), &|it| it == node(1)));
    assert!(heavy.is_quorum(&nodes(3), &|it| it != node(1)));
}
