use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

fn ballot(round: u64, proposer: u32) -> Ballot {
    Ballot { round, proposer }
}

/// Returns the view that `proposer` proposes.
fn wanted(proposer: u32) -> View {
    View { epoch: 8, ..View::first([(proposer + 1, "a:1")]) }
}

fn acceptor() -> Acceptor {
    Acceptor::new(View { epoch: 7, ..View::first([(1, "a:1")]) })
}

#[test]
fn acceptor_keeps_its_promises() {
    let mut acceptor = acceptor();
    let nothing = Accepted::default();
    let accepted = Accepted { ballot: ballot(2, 1), view: Some(wanted(1)) };

    for (epoch, ballot, view, expected) in [
        (7, ballot(1, 2), None, Some(nothing.clone())),
        (6, ballot(9, 1), None, None),
        (8, ballot(9, 1), None, None),
        (7, ballot(1, 1), None, None),
        (7, ballot(1, 1), Some(wanted(1)), None),
        (7, ballot(2, 1), None, Some(nothing)),
        (7, ballot(1, 2), Some(wanted(2)), None),
        (7, ballot(2, 1), Some(wanted(1)), Some(accepted.clone())),
        (7, ballot(2, 1), Some(wanted(1)), Some(accepted.clone())),
        (7, ballot(3, 2), None, Some(accepted)),
    ] {
        assert_eq!(acceptor.vote(Vote { epoch, ballot, view }), expected, "{ballot:?} of epoch {epoch}");
    }
    assert_eq!(acceptor.ballot(7, 1), Some(ballot(4, 1)), "a new ballot exceeds all promised ballots");

    acceptor.learn(&wanted(2));
    acceptor.learn(&View { epoch: 7, ..wanted(1) });
    assert_eq!(
        acceptor,
        Acceptor::new(wanted(2)),
        "a newer view resets the votes, and an older one is ignored"
    );
}

#[test]
fn ballot_round_does_not_overflow() {
    let mut acceptor = acceptor();
    let last = ballot(u64::MAX, 2);
    assert!(acceptor.vote(Vote { epoch: 7, ballot: last, view: None }).is_some());

    assert_eq!(acceptor.ballot(7, 1), None);
    assert_eq!(acceptor.promised, last);
}

/// A node that is both a proposer and an acceptor.
struct Node {
    acceptor: Acceptor,
    ballot: Ballot,
    view: Option<View>,
    votes: BTreeMap<usize, Accepted>,
}

proptest! {
    /// The nodes agree on at most one view, even with concurrent proposers and lost, late or repeated
    /// messages.
    #[test]
    fn at_most_one_view_is_chosen(size in 1..6_usize, steps in prop::collection::vec((0..5_usize, 0..8_usize), 0..300)) {
        let node = || Node { acceptor: acceptor(), ballot: Ballot::default(), view: None, votes: BTreeMap::new() };
        let mut nodes: Vec<Node> = (0..size).map(|_| node()).collect();
        let mut sent = Vec::new();
        let mut agreed = BTreeSet::new();

        for (proposer, step) in steps {
            let proposer = proposer % size;
            let Some(to) = (step < size).then_some(step) else {
                if step == 7 {
                    // Start a new attempt. This also models a restart that loses the previous attempt.
                    let node = &mut nodes[proposer];
                    let ballot = node.acceptor.ballot(7, proposer as u32).unwrap();
                    node.ballot = ballot;
                    node.view = None;
                    node.votes = BTreeMap::new();
                } else if let Some(late) = sent.get(proposer * sent.len() / size) {
                    // Deliver a late copy of an earlier message.
                    let _ = nodes[step % size].acceptor.vote(Vote::clone(late));
                }
                continue;
            };

            let Node { ballot, view, .. } = &nodes[proposer];
            if ballot.round == 0 {
                continue;
            }

            let vote = Vote { epoch: 7, ballot: *ballot, view: view.clone() };
            sent.push(vote.clone());
            let Some(accepted) = nodes[to].acceptor.vote(vote) else { continue };

            let node = &mut nodes[proposer];
            node.votes.insert(to, accepted);
            if node.votes.len() > size / 2 {
                if let Some(view) = &node.view {
                    agreed.insert(format!("{view:?}"));
                } else {
                    let promises = std::mem::take(&mut node.votes).into_values();
                    node.view = Some(proposal(promises, wanted(proposer as u32)));
                }
            }
        }

        prop_assert!(agreed.len() <= 1, "{agreed:?}");
    }
}

#[test]
fn successor_inherits_cluster_id_accepted_with_highest_ballot() {
    let mut acceptor = acceptor();
    let claim = |ballot, id| Claim { ballot, cluster: vec![id; 16] };
    let [first, second] = [(); 2].map(|()| acceptor.id_ballot(7, 1, Ballot::default()).unwrap());
    assert!(!acceptor.vote_on_id(7, 1, claim(first, 1)), "the acceptor promised a higher ballot");
    assert!(acceptor.vote_on_id(7, 1, claim(second, 2)));

    let changing = acceptor.view.towards([(2, "b:1".to_owned())].into());
    acceptor.learn(&changing);
    assert_eq!(acceptor.id_ballot(8, 1, second), None, "nothing is accepted after the handover");

    let mut successor = Acceptor::new(changing.settled(changing.next.clone()));
    for inherited in [acceptor.id_accepted, Some(claim(first, 1)), None] {
        successor.inherit_id(inherited);
    }
    assert_eq!(successor.id_accepted, Some(claim(second, 2)));
    assert!(successor.id_ballot(9, 2, Ballot::default()) > Some(second));
}
