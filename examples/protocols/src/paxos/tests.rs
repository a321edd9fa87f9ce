//! Tests the proposer against mock acceptors, which control the replies and their order.
#![allow(clippy::unwrap_used, reason = "tests may panic")]

use gorums::QuorumErrorKind;
use gorums::testing::MockNodes;

use super::*;

const fn ballot(round: u64, proposer: u64) -> Ballot {
    Ballot { round, proposer }
}

/// Returns a proposal that another proposer made in an earlier ballot.
const fn accepted(round: u64, value: u64) -> Proposal {
    (ballot(round, 9), value)
}

const NOTHING: Option<Proposal> = None;

/// Returns three mock acceptors that accept every proposal, and a proposer that calls them.
fn acceptors() -> (MockNodes<AcceptorMock>, Proposer) {
    let nodes = AcceptorMock::nodes(3);
    for node in &nodes {
        node.accept.replies(());
    }

    let proposer = Proposer { ballot: ballot(0, 1), nodes: nodes.configuration() };
    (nodes, proposer)
}

#[tokio::test(start_paused = true)]
async fn proposes_own_value_if_none_was_accepted() {
    let (nodes, mut proposer) = acceptors();
    for node in &nodes {
        node.prepare.replies(NOTHING);
    }

    assert_eq!(proposer.propose(7).await.unwrap(), 7);

    for node in &nodes {
        node.accept.received(1).await;
        assert_eq!(node.prepare.requests(), [ballot(1, 1)]);
        assert_eq!(node.accept.requests(), [(ballot(1, 1), 7)]);
    }
}

/// Only the first majority of promises counts, so the value depends on which acceptors reply first.
#[tokio::test(start_paused = true)]
async fn adopts_value_of_highest_ballot_in_majority() {
    let cases = [([0, 1, 2], 11), ([1, 0, 2], 11), ([0, 2, 1], 22), ([2, 1, 0], 22), ([1, 2, 0], 22)];
    for (order, value) in cases {
        let (nodes, mut proposer) = acceptors();
        let mut held: Vec<_> = nodes.iter().map(|node| Some(node.prepare.hold())).collect();
        let promises = [NOTHING, Some(accepted(1, 11)), Some(accepted(2, 22))];

        let release = async {
            for node in &nodes {
                node.prepare.received(1).await;
            }
            for node in order {
                held[node].take().unwrap().release(Ok(promises[node]));
            }
        };
        let (chosen, ()) = tokio::join!(proposer.propose(7), release);

        assert_eq!(chosen.unwrap(), value, "{order:?}");
        nodes[0].accept.received(1).await;
        assert_eq!(nodes[0].accept.requests()[0].1, value);
    }
}

/// An attempt succeeds if one acceptor rejects its ballot. If two do, it fails without reaching the accept
/// phase.
#[tokio::test(start_paused = true)]
async fn attempt_fails_if_majority_promised_higher_ballot() {
    let (nodes, mut proposer) = acceptors();
    let refusal = || Refusal(ballot(5, 2)).to_status();

    nodes[0].prepare.fails(refusal());
    nodes[1].prepare.replies(NOTHING);
    nodes[2].prepare.replies(NOTHING);
    assert_eq!(proposer.try_propose(7).await.unwrap(), 7);

    nodes[1].prepare.fails(refusal());
    let accept_calls = nodes[2].accept.calls();
    let error = proposer.try_propose(8).await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
    assert_eq!(nodes[2].accept.calls(), accept_calls);
    assert_eq!(nodes[2].prepare.requests(), [ballot(1, 1), ballot(2, 1)], "each attempt uses a new ballot");

    nodes[1].prepare.replies(NOTHING);
    proposer.try_propose(8).await.unwrap();
    assert_eq!(nodes[2].prepare.requests()[2], ballot(6, 1), "the retry must exceed the promised ballot");
}

#[tokio::test(start_paused = true)]
async fn attempt_fails_if_preempted_between_phases() {
    let (nodes, mut proposer) = acceptors();
    for node in &nodes {
        node.prepare.replies(NOTHING);
    }

    // One acceptor promises a higher ballot between the phases and another is down, which leaves no majority.
    nodes[0].accept.fails(Refusal(ballot(5, 2)).to_status());
    nodes.stop(2).await;
    let error = proposer.try_propose(7).await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete);

    nodes.start(2).await;
    nodes[0].accept.replies(());
    assert_eq!(proposer.try_propose(7).await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn restarted_proposer_does_not_reuse_a_ballot() {
    let (nodes, _) = acceptors();
    for node in &nodes {
        node.prepare.replies(NOTHING);
    }

    for own in [7, 8] {
        Proposer::new(nodes.configuration()).propose(own).await.unwrap();
    }

    nodes[0].accept.received(2).await;
    let proposals = nodes[0].accept.requests();
    assert_ne!(proposals[0].0, proposals[1].0);
}

#[tokio::test(start_paused = true)]
async fn missing_service_is_a_permanent_error() {
    let mut cluster = gorums::testing::Cluster::in_memory(3, |_| gorums::Server::builder()).await;

    let error = Proposer::new(cluster.configuration()).propose(1).await.unwrap_err();

    assert!(!error.is_transient(), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn proposal_gives_up_if_every_attempt_is_refused() {
    let (nodes, mut proposer) = acceptors();
    for node in &nodes {
        node.prepare.fails(Refusal(ballot(5, 2)).to_status());
    }

    proposer.propose(7).await.unwrap_err();

    let attempts = 2 * (BACKOFFS as usize + 1);
    nodes[0].prepare.received(attempts).await;
    assert_eq!(nodes[0].prepare.requests().len(), attempts);
}

#[tokio::test(start_paused = true)]
async fn proposal_stays_ambiguous_if_a_later_attempt_has_no_effect() {
    let (nodes, mut proposer) = acceptors();
    let refusal = || Refusal(ballot(5, 2)).to_status();
    let promises: Vec<_> = nodes.iter().map(|node| node.prepare.hold()).collect();
    nodes[1].accept.fails(refusal());
    nodes[2].accept.fails(refusal());

    // Only the first attempt gets promises, and one acceptor accepts its value.
    let promise_once = async {
        for node in &nodes {
            node.prepare.received(1).await;
            node.prepare.fails(refusal());
        }
        for promise in promises {
            promise.release(Ok(NOTHING));
        }
    };
    let (result, ()) = tokio::join!(proposer.propose(7), promise_once);

    let error = result.unwrap_err();
    assert_eq!(nodes[0].accept.requests(), [(ballot(1, 1), 7)]);
    assert!(error.is_ambiguous(), "{error}");
}
