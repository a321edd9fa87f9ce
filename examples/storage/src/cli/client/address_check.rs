//! Checks a member's new address before `join` saves it.
//!
//! The member that runs a change also calls the new address. However, a store's only member may be moving
//! itself, and a call to itself succeeds at any address. It would therefore accept a typo, which makes it
//! unreachable and may cost the store its majority.

use gorums::{NodeError, Status};
use storage::Store;
use storage::proto::RegistersNodeClient;

use crate::cli::args::Connection;
use crate::cli::client::run::CallFailure;

/// Checks that a member that is moving to a new `address` is reachable there. Does nothing if node `id` is
/// not a member, or if its address is unchanged.
pub(super) async fn check(
    store: &Store,
    connection: &Connection,
    id: u32,
    address: &str,
) -> Result<(), CallFailure> {
    // Without a majority, the change itself will fail and report why.
    let Ok(view) = store.members().refresh().await else { return Ok(()) };
    if !view.members().any(|(member, saved)| member == id && saved != address) {
        return Ok(());
    }

    let moved = connection.configuration(vec![(id, address.to_owned())]).map_err(CallFailure::Start)?;
    for node in moved.nodes() {
        let report = node.report(()).options(store.members().cluster_options());
        let answered = report.await.map_err(CallFailure::NotMoved)?.node;
        if answered != id {
            let other = Status::failed_precondition(format!("the address belongs to node {answered}"));
            return Err(CallFailure::NotMoved(NodeError::from_status(node, other)));
        }
    }
    Ok(())
}
