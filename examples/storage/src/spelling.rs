//! Keeps a store of release 0.1.1 together whose founders spelled their addresses differently, as `localhost` and `127.0.0.1`.
//!
//! Without a cluster id, gorums tells stores apart by their addresses. So once most founders have agreed on an id, it takes the
//! others for another store. But all founders know the random numbers of each other's disks, and those prove that they belong
//! together. A node takes the id of such a founder. And it lets no id be chosen while a founder with another spelling still runs
//! 0.1.1, which could not take it.

use std::time::Duration;

use futures_util::future::join_all;
use gorums::membership::View;
use gorums::{CallType, ClusterId, Configuration, Method, Node, NodeTarget, Status};
use prost::Message;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::proto::{Founders, RegistersNodeClient};
use crate::replica::Replica;
use crate::tables::{self, FOUNDERS};

/// The method with which members agree on their id.
pub(crate) const NAMING: &str = "gorums.Membership.Name";
/// Returns the view of one member, whatever its cluster.
const VIEW: Method<(), View> = Method::prost("gorums.Membership.View", CallType::Rpc);
/// Makes a member save a view.
const LEARN: Method<View, ()> = Method::prost("gorums.Membership.Learn", CallType::Rpc);
const PAUSE: Duration = Duration::from_millis(100);

/// Whether this is a first view as 0.1.1 saved it: with nothing but its addresses.
pub(crate) fn is_anonymous(view: &View) -> bool {
    view.encode_to_vec() == View::first(view.members()).encode_to_vec()
}

/// What another founder of this store means for its id.
#[derive(PartialEq)]
enum Founder {
    Has(ClusterId),
    /// It runs 0.1.1, with other addresses.
    WouldBeLeftOut,
}

/// Runs until the node has the id of its store. Keeps `may_name` up to date.
pub(crate) async fn join_founders(
    replica: Replica,
    nodes: Configuration,
    may_name: watch::Sender<bool>,
) -> Result<(), Status> {
    let founders: Founders = replica.disk().read(|disk| tables::message(disk, FOUNDERS))?.unwrap_or_default();
    let peers = nodes.without([replica.id()]);
    while let view = replica.members().view()
        && is_anonymous(&view)
    {
        let others = join_all(peers.iter().map(|peer| ask(peer, &founders, &view))).await;
        may_name.send_replace(!others.contains(&Some(Founder::WouldBeLeftOut)));
        if let Some(Some(Founder::Has(id))) =
            others.iter().find(|other| matches!(other, Some(Founder::Has(_))))
        {
            tracing::info!("node {}: taking the id of its store, {id}, from another founder", replica.id());
            let named = view.with_cluster_id(*id);
            // Until its server has the id, clients take this node for another store. If this fails, a later call saves the id.
            if let Some(own) = nodes.node(replica.id()) {
                let _ = NodeTarget::rpc(own, &LEARN, named.clone()).await;
            }
            // The addresses are those that it has already.
            let _ = replica.members().adopt(&named);
        }
        sleep(PAUSE).await;
    }
    may_name.send_replace(true);
    Ok(())
}

async fn ask(peer: &Node, founders: &Founders, own: &View) -> Option<Founder> {
    peer.founding(()).await.ok().filter(|other| founders.has_disks_of(other))?;
    let view = NodeTarget::rpc(peer, &VIEW, ()).await.ok()?;
    let is_left_out = peer.identity().is_none() && view.epoch() == 1 && view != *own;
    view.cluster_id().map(Founder::Has).or(is_left_out.then_some(Founder::WouldBeLeftOut))
}
