//! The set of members changes only if the nodes can transfer their data, or have none.

use std::convert::identity;

use gorums_core::membership::{Change, Member, Members};
use gorums_core::testing::Network;

use super::ids;
use super::systems::{Host, connect, dialler};
use super::world::{address, initial_view};
use crate::common::SECOND;

const ADVICE: &str = "set `Member::transfer` on every node";

/// Returns a caller whose changes are coordinated by this node.
fn operator(network: &Network, coordinator: u32) -> Members {
    Members::new(connect(dialler(network, "operator"), [coordinator]))
}

#[tokio::test(start_paused = true)]
async fn rejects_change_without_a_transfer() {
    let network = Network::new();
    let _hosts = [1, 2, 3, 4].map(|id| Host::start(&network, id, identity));
    let operator = Members::new(connect(dialler(&network, "operator"), [1, 2, 3]));

    for change in [Change::join(4, address(4)), Change::leave(3), Change::replace(3, 4, address(4))] {
        let error = operator.change(change, SECOND).await.unwrap_err();
        assert!(format!("{error:#}").contains(ADVICE), "{error:#}");
        assert!(!error.is_ambiguous(), "{error:#}");
    }

    assert_eq!(operator.refresh().await.unwrap(), initial_view());
}

/// The coordinator could be a node of an older release, which needs no transfer.
#[tokio::test(start_paused = true)]
async fn members_without_a_transfer_do_not_vote_for_a_change() {
    let network = Network::new();
    let _first = Host::start(&network, 1, Member::stateless);
    let _others = [2, 3].map(|id| Host::start(&network, id, identity));
    let operator = operator(&network, 1);

    let error = operator.change(Change::leave(3), 9 * SECOND).await.unwrap_err();

    assert!(format!("{error:#}").contains(ADVICE), "{error:#}");
    assert_eq!(operator.refresh().await.unwrap(), initial_view());
}

#[tokio::test(start_paused = true)]
async fn node_without_a_transfer_can_undo_a_pending_change_but_not_finish_it() {
    let network = Network::new();
    let broken = |member: Member| member.transfer(async |_| Err("no space"));
    let _hosts = [1, 2, 4].map(|id| Host::start(&network, id, broken));
    let _third = Host::start(&network, 3, identity);
    let join = Change::join(4, address(4));
    operator(&network, 1).change(join.clone(), SECOND).await.unwrap_err();

    // Any other change would finish the pending one first.
    for change in [join, Change::leave(2)] {
        let error = operator(&network, 3).change(change, SECOND).await.unwrap_err();
        assert!(format!("{error:#}").contains(ADVICE), "{error:#}");
    }
    assert!(operator(&network, 3).refresh().await.unwrap().is_changing());

    let view = operator(&network, 3).change(Change::leave(4), SECOND).await.unwrap();
    assert_eq!(ids(&view), [1, 2, 3]);
    assert!(!view.is_changing());
}
