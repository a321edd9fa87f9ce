//! Handles nodes that start at new addresses, because their store has moved or was copied.
//!
//! The saved view contains the old addresses, and clients follow it. Without these checks, the clients of a
//! copy would write to the original store.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use common::addresses::is_local_only;
use common::options::node_list;
use gorums::membership::View;
use gorums::{NodeId, Status};

use crate::disk::Disk;
use crate::proto::Founders;
use crate::tables::{self, FOUNDERS, MEMBERSHIP, READY};

/// The number given to every disk in a relocated store, so that its initial members need not wait for each
/// other. A node with an empty directory picks a different number, and is rejected.
const RELOCATED: u64 = 1;

impl Disk {
    /// Rejects a directory that may be a copy. That is the case if node `own` does not `listen` at its saved
    /// address, and `nodes` lists no member at its saved address. A single-node store is
    /// [relocated](Self::relocate) instead. Call this before [`Node::start`](crate::Node::start). It blocks
    /// while resolving host names.
    ///
    /// # Errors
    ///
    /// Fails if the directory is rejected, or the disk has failed.
    pub fn check_addresses(&self, own: NodeId, listen: SocketAddr, nodes: &View) -> Result<(), Status> {
        let saved = Saved::read(self, own)?;
        let before = node_list(saved.view.members());

        if saved.awaits_relocated_peers() && ids(nodes) == ids(&saved.view) && *nodes != saved.view {
            return reject(format!(
                "this directory was relocated to {before}, but that store has not started yet and --nodes \
                 lists different addresses: run `storage relocate` for each node, with the same --nodes"
            ));
        }

        if saved.is_corrected_by(nodes) {
            return self.move_alone(own, nodes);
        }

        if let Some(given) = saved.other_address_in(nodes) {
            tracing::warn!(
                "node {own}: the store's member list is {before}. If {given} is this node's correct \
                 address, run `storage join {own}={given}`"
            );
        }

        if !saved.has_begun() || saved.is_at(listen) || saved.is_named_in(nodes) {
            return Ok(());
        }

        if !saved.is_member() {
            // A node that is no longer a member has no saved address to compare with `listen`.
            let is_unknown = nodes.members().count() == 0 && saved.addresses().all(|(id, _)| id != own);
            return if is_unknown { Ok(()) } else { reject(saved.not_a_member_message()) };
        }

        // A single-node store has no peers to conflict with.
        if saved.addresses().count() == 1 && ids(nodes) == [own.get()] {
            return self.move_alone(own, nodes);
        }

        reject(format!(
            "this directory belongs to the store at {before}, but neither --listen nor --nodes contains any \
             of these addresses. If it is a copy, or all nodes have moved, run `storage relocate` for each \
             node, with all new addresses in --nodes, to form a separate store. Otherwise, list the members in \
             --nodes, and if this node has moved, run `storage join {own}=<its address>`"
        ))
    }

    fn move_alone(&self, own: NodeId, nodes: &View) -> Result<(), Status> {
        self.relocate(own, nodes)?;
        tracing::warn!("node {own} has moved, and is now a separate store at {}", node_list(nodes.members()));
        Ok(())
    }

    /// Turns the data into a new store with its own cluster id, and the same members at the addresses in
    /// `nodes`. Call this once for each member, on an operator's request. Until the members change, you can
    /// call it again to correct `nodes`.
    ///
    /// # Errors
    ///
    /// Fails if node `own` is not a member, if the ids in `nodes` differ from the members' ids, if `nodes`
    /// contains one of their old addresses, or if the disk has failed. Also fails if the store has already
    /// started at these addresses.
    pub fn relocate(&self, own: NodeId, nodes: &View) -> Result<(), Status> {
        let saved = Saved::read(self, own)?;
        let before = node_list(saved.view.members());

        if !saved.is_member() {
            return reject(saved.not_a_member_message());
        }
        if saved.view.members().eq(nodes.members()) && saved.view.cluster_id().is_some() {
            return reject(format!(
                "this directory already belongs to the store at {before}, so start the node with `serve`. \
                 Remove `relocate` from any script, unit file or manifest"
            ));
        }

        let members = ids(&saved.view);
        let given = ids(nodes);
        if !given.contains(&own.get()) {
            return reject(format!(
                "`relocate` needs the new addresses of all members in --nodes, including node {own}: use \
                 the same list on every node. The members recorded in this directory are {members:?}"
            ));
        }
        if saved.is_named_in(nodes) && !saved.may_be_corrected_to(nodes) {
            return reject(format!(
                "this directory belongs to the store at {before}, and --nodes contains some of these \
                 addresses. For a separate store, list only new addresses. To stay in that store, just \
                 start the node, and if this node has moved, run `storage join {own}=<its address>`"
            ));
        }
        if members != given {
            return reject(format!(
                "this directory records the members {members:?} in epoch {}, not {given:?}. Use the same \
                 --nodes on every node, listing the members from the directory with the highest epoch. If \
                 this node has missed a change, leave it stopped, and once the others are running, replace \
                 it with a new node using `storage replace`. If they do not form a majority, run \
                 `storage backup <file> --from <directory>` on the newest one, and `storage restore <file>` \
                 on a new store",
                saved.view.epoch()
            ));
        }

        let mut founders = Founders::of(nodes);
        founders.nodes.iter_mut().for_each(|node| node.disk = RELOCATED);
        self.write_now(move |disk| {
            tables::set_message(disk, FOUNDERS, &founders)?;
            tables::remove_message(disk, MEMBERSHIP)
        })
    }
}

/// The store's state as saved in a directory.
struct Saved {
    own: NodeId,
    view: View,
    founders: Founders,
    is_ready: bool,
}

impl Saved {
    fn read(disk: &Disk, own: NodeId) -> Result<Self, Status> {
        let founders: Founders = disk.read(|disk| tables::message(disk, FOUNDERS))?.unwrap_or_default();
        let state: Option<Vec<u8>> = disk.read(|disk| tables::message(disk, MEMBERSHIP))?;
        // There is no saved view if the node stopped after relocating but before starting.
        let view =
            state.map(|state| View::from_saved(&state)).transpose()?.unwrap_or_else(|| founders.view());
        let is_ready = disk.read(|disk| tables::number(disk, READY))? > 0;
        Ok(Self { own, view, founders, is_ready })
    }

    fn has_begun(&self) -> bool {
        self.view.epoch() > 0 && self.founders.missing().is_empty()
    }

    fn is_member(&self) -> bool {
        self.is_ready && self.view.members().any(|(id, _)| id == self.own)
    }

    /// Returns whether the saved view was created by a relocation.
    fn is_relocated(&self) -> bool {
        self.view.epoch() == 1 && self.founders.nodes.first().is_some_and(|node| node.disk == RELOCATED)
    }

    /// Returns whether the node has yet to reach a majority since it was relocated, for example because the
    /// address list was wrong.
    fn awaits_relocated_peers(&self) -> bool {
        self.is_relocated() && self.view.cluster_id().is_none() && self.addresses().count() > 1
    }

    /// Returns whether `nodes` may correct a mistake in an earlier relocation. Once the store has started, a new
    /// address for this node is a move, which must not separate it from the others.
    fn may_be_corrected_to(&self, nodes: &View) -> bool {
        self.is_relocated() && (self.view.cluster_id().is_none() || self.other_address_in(nodes).is_none())
    }

    /// Returns the ids and addresses of the current and next members.
    fn addresses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.view.members().chain(self.view.next_members())
    }

    /// Returns whether calls to the node's saved address would reach a socket bound to `listen`.
    fn is_at(&self, listen: SocketAddr) -> bool {
        let is_local = |saved: SocketAddr| UdpSocket::bind((saved.ip(), 0)).is_ok();
        let mut own =
            self.addresses().filter(|(id, _)| *id == self.own).flat_map(|(_, saved)| resolve(saved));
        own.any(|saved| {
            saved == listen
                || (listen.ip().is_unspecified() && saved.port() == listen.port() && is_local(saved))
        })
    }

    /// Returns this node's address in `nodes`, if the node is a member and its saved address is different.
    fn other_address_in<'n>(&self, nodes: &'n View) -> Option<&'n str> {
        let (_, given) = nodes.members().find(|(id, _)| *id == self.own)?;
        let (_, saved) = self.view.members().find(|(id, _)| *id == self.own)?;
        let is_alias = || resolve(saved).iter().any(|saved| resolve(given).contains(saved));
        (self.has_begun() && saved != given && !is_alias()).then_some(given)
    }

    /// Returns whether this is a single-node store whose saved address is unreachable from other machines,
    /// and `nodes` gives it a different address.
    fn is_corrected_by(&self, nodes: &View) -> bool {
        self.is_member()
            && ids(nodes) == [self.own.get()]
            && self.addresses().all(|(id, saved)| id == self.own && is_local_only(saved))
            && self.other_address_in(nodes).is_some()
    }

    /// Returns whether `nodes` lists any member at its saved address.
    fn is_named_in(&self, nodes: &View) -> bool {
        // A node that joined later may have been given a list with the wrong ids.
        let has_ids = nodes.members().any(|(id, _)| id == self.own);
        let pairs = || {
            self.addresses().flat_map(|(id, saved)| {
                nodes
                    .members()
                    .filter(move |node| node.0 == id || !has_ids)
                    .map(move |(_, given)| (saved, given))
            })
        };
        let is_alias = |(saved, given): (&str, &str)| {
            let given = resolve(given);
            resolve(saved).iter().any(|saved| given.contains(saved))
        };

        pairs().any(|(saved, given)| saved == given) || pairs().any(is_alias)
    }

    fn not_a_member_message(&self) -> String {
        format!(
            "this directory does not belong to a member, so it cannot be relocated: check --data. If node \
             {} has left or has not joined yet, start a node with a new id and an empty directory, and \
             run `storage join`",
            self.own
        )
    }
}

fn ids(view: &View) -> Vec<u32> {
    view.members().map(|(id, _)| id.get()).collect()
}

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().into_iter().flatten().collect()
}

fn reject(reason: String) -> Result<(), Status> {
    Err(Status::failed_precondition(reason))
}
