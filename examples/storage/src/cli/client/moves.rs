//! Checks the new address of a member before `join` saves it.
//!
//! The member that makes a change calls the new address, too. But the only member of a store, or one of an older release, may move itself, and
//! reaches itself at any address. So it would accept a typo, which cuts it off, and may cost the store its majority.

use gorums::{NodeError, Status};
use storage::Store;
use storage::proto::RegistersNodeClient;

use crate::cli::args::Connection;
use crate::cli::client::run::CallFailure;

/// Fails if node `id` is a member with another address, and does not answer at this one.
pub(super) async fn check(
    store: &Store,
    connection: &Connection,
    id: u32,
    address: &str,
) -> Result<(), CallFailure> {
    // Without a majority, the change fails too, and says why.
    let Ok(view) = store.members().refresh().await else { return Ok(()) };
    if !view.members().any(|(member, saved)| member == id && saved != address) {
        return Ok(());
    }
    let moved = connection.configuration(vec![(id, address.to_owned())]).map_err(CallFailure::Start)?;
    for node in moved.nodes() {
        let report = node.report(()).options(store.members().cluster_options());
        let answered = report.await.map_err(CallFailure::NotMoved)?.node;
        if answered != id {
            let other = Status::failed_precondition(format!("it is node {answered}"));
            return Err(CallFailure::NotMoved(NodeError::from_status(node, other)));
        }
    }
    Ok(())
}
