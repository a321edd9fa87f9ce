use proptest::prelude::*;

use super::*;
use crate::quorum::disjoint_quorums;

fn nodes(ids: impl IntoIterator<Item = u32>) -> Nodes {
    ids.into_iter().map(|id| (id, format!("node{id}:1"))).collect()
}

#[test]
fn change_requires_quorums_of_current_and_next_members() {
    let view = View::first(nodes(1..=3)).towards(nodes(3..=5));
    assert_eq!(view.epoch(), 2);
    assert!(view.is_changing());

    let quorums = view.quorums(Quorum::Majority);
    for (has, expected) in [
        (&[1, 2, 3][..], false),
        (&[3, 4, 5], false),
        (&[1, 3, 4], true),
        (&[1, 2, 4, 5], true),
        (&[1, 2, 5], false),
    ] {
        assert_eq!(quorums.is_quorum(&[], &|node| has.contains(&node.get())), expected, "{has:?}");
    }

    let empty = View::default().quorums(Quorum::Majority);
    assert!(!empty.is_quorum(&[], &|_| true), "an empty view has no quorum");
}

#[test]
fn address_change_completes_in_one_epoch() {
    let moved: Nodes = [(1, "a:1".to_owned()), (2, "b:1".to_owned())].into();
    let view = View::first(nodes(1..=2)).towards(moved.clone());

    assert_eq!(view.epoch(), 2);
    assert!(!view.is_changing());
    assert_eq!(view.members, moved);
}

proptest! {
    /// Quorums of consecutive views intersect before, during and after a change.
    #[test]
    fn quorums_of_consecutive_views_intersect(old in prop::collection::btree_set(1..9_u32, 1..7), new in prop::collection::btree_set(1..9_u32, 1..7)) {
        let before = View::first(nodes(old));
        let during = before.towards(nodes(new.clone()));
        let views = [before, during.clone(), during.settled(nodes(new))];
        let all_ids = ids(&nodes(1..9));

        for pair in views.windows(2) {
            let [first, second] = [0, 1].map(|view| pair[view].quorums(Quorum::Majority));
            prop_assert_eq!(disjoint_quorums((&first, &all_ids), (&second, &all_ids)), Ok(None));
        }
    }
}
