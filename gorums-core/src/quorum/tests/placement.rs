//! Checks agreement, zones, replica sets and the arithmetic intersection test against brute force, with up to
//! eight nodes.

use proptest::collection::vec;
use proptest::test_runner::RngSeed;

use super::*;

/// Returns the nodes whose bits are set in `bits`.
fn subset(bits: u8) -> Vec<NodeId> {
    nodes(8).into_iter().filter(|node| bits >> (node.get() - 1) & 1 == 1).collect()
}

fn up_to_eight() -> impl Strategy<Value = Vec<Response>> {
    let order = (1..=8_u32).prop_flat_map(|size| Just(nodes(size)).prop_shuffle());
    let values = vec(prop::option::weighted(0.8, prop_oneof![Just(0), 0..VALUES]), 8);
    (order, values).prop_map(|(nodes, values)| nodes.into_iter().zip(values).collect())
}

fn check_agreement(system: &impl QuorumSystem, replies: &[Response]) -> Result<(), TestCaseError> {
    let all = nodes(replies.len() as u32);
    let is_quorum: Vec<_> =
        (0..=255).map(subset).map(|set| system.is_quorum(&all, &|node| set.contains(&node))).collect();
    let wins = |so_far: &[Response], value| {
        let backers = so_far.iter().filter(|(_, other)| *other == Some(value));
        is_quorum[backers.map(|(node, _)| 1 << (node.get() - 1)).sum::<usize>()]
    };
    let winner = |so_far: &[Response]| (0..VALUES).find(|value| wins(so_far, *value));

    let output = check(agreement(system), replies, |so_far| winner(so_far).is_some())?;
    let expected = (0..=replies.len()).find_map(|seen| winner(&replies[..seen])).map(|value| Agreed {
        value,
        votes: successes(replies).into_iter().filter(|vote| vote.1 == value).collect(),
    });
    prop_assert_eq!(output, expected);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn agreement_matches_model_for_any_system(replies in up_to_eight(), numbers in vec(0..4_u64, 8), listed in quorums()) {
        let numbered = || replies.iter().map(|(node, _)| *node).zip(numbers.clone());
        check_agreement(&Weighted::new(numbered()), &replies)?;
        check_agreement(&Zones::new(numbered()).spread(3, 2), &replies)?;
        check_agreement(&Quorums::new(listed).or(Byzantine { faults: 1 }), &replies)?;
    }

    #[test]
    fn zone_write_and_read_quorums_match_brute_force(placed in vec(0..4_u8, 1..=8), copies in 0..6_usize, zones in 0..4_usize) {
        let write = Zones::new(nodes(8).into_iter().zip(&placed)).spread(copies, zones);
        let read = write.read_quorums();

        let writes: Vec<u8> = (0..=255).filter(|bits| {
            let held: Vec<_> = subset(*bits).iter().filter_map(|node| placed.get(node.get() as usize - 1)).collect();
            held.len() >= copies.max(1) && (0..4).filter(|zone| held.contains(&zone)).count() >= zones
        }).collect();

        for bits in 0..=255 {
            let set = subset(bits);
            let intersects_all = !writes.is_empty() && writes.iter().all(|write| write & bits != 0);
            for called in [&nodes(8), &set] {
                prop_assert_eq!(write.is_quorum(called, &|node| set.contains(&node)), writes.contains(&bits));
                prop_assert_eq!(read.is_quorum(called, &|node| set.contains(&node)), intersects_all);
            }
        }
    }

    #[test]
    fn per_set_waits_for_a_majority_in_each_set(replies in up_to_eight(), sets in vec(prop::num::u8::ANY.prop_map(subset), 0..4)) {
        let of_set = |so_far: &[Response], set: &[NodeId]| {
            let own: Vec<_> = successes(so_far).into_iter().filter(|(node, _)| set.contains(node)).collect();
            (2 * own.len() > set.len()).then_some(own)
        };
        // A set is settled once the remaining nodes cannot change its outcome.
        let is_settled = |so_far: &[Response]| {
            let others = replies[so_far.len()..].iter().map(|(node, _)| (*node, Some(0)));
            let best: Vec<_> = so_far.iter().copied().chain(others).collect();
            sets.iter().all(|set| of_set(so_far, set).is_some() == of_set(&best, set).is_some())
        };

        let rule = || per_set(sets.iter().map(|set| (set.repeat(2), majority())));
        let expected: Vec<_> = sets.iter().map(|set| of_set(&replies, set)).collect();

        let partial = check(rule().partial(), &replies, is_settled)?.unwrap();
        prop_assert_eq!(&partial.into_iter().map(Result::ok).collect::<Vec<_>>(), &expected);

        let output = check(rule(), &replies, |so_far| sets.iter().all(|set| of_set(so_far, set).is_some()))?;
        prop_assert_eq!(output, expected.into_iter().collect::<Option<Vec<_>>>());
    }

    #[test]
    fn arithmetic_intersection_check_matches_search(old: u8, new: u8, needed in 0..10_usize, faults in 0..3_usize) {
        let old = subset(old);
        let new = subset(new);
        let a = Quorum::Threshold(needed);
        let b = Byzantine { faults };
        let systems: [&dyn QuorumSystem; 6] = [&a, &b, &a.and(b), &a.or(b), &Quorum::Majority, &Quorum::All];

        for first in systems {
            prop_assert!(first.count_among(old.len()).is_some());
            for second in systems {
                let searched = disjoint_quorums(
                    (&Opaque(&|nodes, has| first.is_quorum(nodes, has)), &old),
                    (&Opaque(&|nodes, has| second.is_quorum(nodes, has)), &new),
                );
                prop_assert_eq!(disjoint_quorums((&first, &old), (&second, &new)), searched);
            }
        }
    }
}

#[test]
fn weight_of_disagreeing_node_does_not_count_towards_agreement() {
    for (last, values, class) in [(Some(2), 2, ErrorClass::Permanent), (None, 1, ErrorClass::Transient)] {
        let mut rule = agreement(Weighted::new(nodes(4).into_iter().zip([10, 20, 30, 40])).needing(67));
        rule.begin(&nodes(4));
        for node in nodes(3) {
            assert_eq!(rule.reply(node, Ok(1)), Verdict::Undecided);
        }

        let verdict = rule.reply(node(4), reply((node(4), last)));
        assert_eq!(verdict, Verdict::Impossible(Reason::NoAgreement { values, class }));
    }
}
