//! Directories that are started at other addresses: a store that has moved, or a copy of one.
//!
//! The saved view has the old addresses, and clients follow it. So the clients of a copy would write into the original.

use std::net::{SocketAddr, ToSocketAddrs};

use gorums::membership::View;
use gorums::{NodeId, Status};

use crate::disk::Disk;
use crate::proto::Founders;
use crate::tables::{self, ALONE, FOUNDERS, MEMBERSHIP, READY};

impl Disk {
    /// Returns the saved members if `nodes` has none of them at its saved address, and node `own` does not `listen` at its own.
    /// It blocks while it resolves names.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn displaced(&self, own: NodeId, listen: SocketAddr, nodes: &View) -> Result<Option<View>, Status> {
        let saved = self.saved_view()?;
        let founders: Option<Founders> = self.read(|disk| tables::message(disk, FOUNDERS))?;
        let is_ready = self.read(|disk| tables::number(disk, READY))? > 0;
        let has_own = |view: &View| view.members().any(|(id, _)| id == own);
        // Many nodes keep their first list, whatever has changed since.
        if !is_ready
            || !has_own(&saved)
            || !has_own(nodes)
            || founders.is_some_and(|first| first.view() == *nodes)
        {
            return Ok(None);
        }
        let pairs = || {
            saved
                .members()
                .filter_map(|(id, was)| Some((id, was, nodes.members().find(|node| node.0 == id)?.1)))
        };
        let resolve = |address: &str| address.to_socket_addrs().into_iter().flatten().collect::<Vec<_>>();
        let is_alias = |(id, was, is): (NodeId, &str, &str)| {
            let is = resolve(is);
            resolve(was).iter().any(|was| is.contains(was) || id == own && *was == listen)
        };
        let stays = pairs().any(|(_, was, is)| was == is) || pairs().any(is_alias);
        Ok((!stays).then_some(saved))
    }

    /// Makes the data that of a new store, with the same members at the addresses of `nodes`, and a cluster id of its own. Do
    /// this on each member, before [`Node::start`](crate::Node::start).
    ///
    /// # Errors
    ///
    /// `nodes` has other ids than the saved members, or the disk has failed.
    pub fn relocate(&self, nodes: &View) -> Result<(), Status> {
        let ids = |view: &View| view.members().map(|(id, _)| id.get()).collect::<Vec<_>>();
        let (saved, listed) = (ids(&self.saved_view()?), ids(nodes));
        if saved != listed {
            return Err(Status::failed_precondition(format!(
                "the members in this directory are {saved:?}, not {listed:?}: list exactly those in --nodes"
            )));
        }
        let mut founders = Founders::of(nodes, 0);
        // The founders need not wait for each other. One with an empty directory draws another number, and is refused.
        founders.nodes.iter_mut().for_each(|node| node.disk = 1);
        self.write_now(move |disk| {
            tables::set_message(disk, FOUNDERS, &founders)?;
            tables::set(disk, ALONE, (listed.len() == 1).into())?;
            tables::remove_message(disk, MEMBERSHIP)
        })
    }

    fn saved_view(&self) -> Result<View, Status> {
        let state: Option<Vec<u8>> = self.read(|disk| tables::message(disk, MEMBERSHIP))?;
        Ok(state.map(|state| View::from_saved(&state)).transpose()?.unwrap_or_default())
    }
}
