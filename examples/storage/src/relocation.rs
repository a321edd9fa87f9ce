//! Directories that are started at other addresses: a store that has moved, or a copy of one.
//!
//! The saved view has the old addresses, and clients follow it. So the clients of a copy would write into the original.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use common::addresses::is_local_only;
use common::options::node_list;
use gorums::membership::View;
use gorums::{NodeId, Status};

use crate::disk::Disk;
use crate::proto::Founders;
use crate::tables::{self, ALONE, FOUNDERS, MEMBERSHIP, READY};

/// The number of each disk in a relocated store. Its founders need not wait for each other. One with an empty directory draws
/// another number, and is refused.
const RELOCATED: u64 = 1;

impl Disk {
    /// Refuses a directory that may be a copy: node `own` does not `listen` at its saved address, and `nodes` has no member at
    /// its saved address. A store of one node is [relocated](Self::relocate) instead. Call this before
    /// [`Node::start`](crate::Node::start). It blocks while it resolves names.
    ///
    /// # Errors
    ///
    /// The directory is refused, or the disk has failed.
    pub fn check_addresses(&self, own: NodeId, listen: SocketAddr, nodes: &View) -> Result<(), Status> {
        let saved = Saved::read(self, own)?;
        let before = node_list(saved.view.members());
        if saved.awaits_relocated_peers() && ids(nodes) == ids(&saved.view) && *nodes != saved.view {
            return refuse(format!(
                "this directory was relocated to {before}, where no store has started, and --nodes differs: start each node \
                 with --relocate and the same --nodes"
            ));
        }
        if saved.is_corrected_by(nodes) {
            return self.relocate(own, listen, nodes);
        }
        if let Some(given) = saved.other_address_in(nodes) {
            tracing::warn!(
                "node {own}: its store knows the members as {before}. If {given} is the right address of this node, run `storage \
                 join {own}={given}`"
            );
        }
        if !saved.has_begun() || saved.is_at(listen) || saved.is_named_in(nodes) {
            return Ok(());
        }
        if !saved.is_member() {
            // A node that has left has no saved address to compare.
            let says_nothing = nodes.members().count() == 0 && saved.addresses().all(|(id, _)| id != own);
            return if says_nothing { Ok(()) } else { refuse(saved.no_member()) };
        }
        // A store of one node has nobody to disagree with.
        if saved.addresses().count() == 1 && ids(nodes) == [own.get()] {
            return self.relocate(own, listen, nodes);
        }
        refuse(format!(
            "this directory belongs to the store at {before}, and neither --listen nor --nodes has one of these. If it is a copy, \
             or all nodes have moved, start each node with --relocate and all new addresses in --nodes: they become a separate \
             store. Otherwise, list the members in --nodes, and if this node has moved, run `storage join {own}=<its address>`"
        ))
    }

    /// Makes the data that of a new store, with the same members at the addresses of `nodes`, and a cluster id of its own. Do
    /// this on each member, instead of [`check_addresses`](Self::check_addresses). It may be repeated, also to correct `nodes`,
    /// until the members change.
    ///
    /// # Errors
    ///
    /// Node `own` is no member, `nodes` has other ids than the members or one of their addresses, or the disk has failed.
    pub fn relocate(&self, own: NodeId, listen: SocketAddr, nodes: &View) -> Result<(), Status> {
        let saved = Saved::read(self, own)?;
        let before = node_list(saved.view.members());
        if !saved.is_member() {
            return refuse(saved.no_member());
        }
        if saved.view.members().eq(nodes.members()) && (saved.is_relocated() || saved.is_at(listen)) {
            return Ok(());
        }
        let (members, given) = (ids(&saved.view), ids(nodes));
        if !given.contains(&own.get()) {
            return refuse(format!(
                "--relocate needs the new addresses of all members in --nodes, also that of node {own}: give each node the \
                 same list. This directory knows the members {members:?}"
            ));
        }
        if saved.is_named_in(nodes) && !saved.is_relocated() {
            return refuse(format!(
                "this directory belongs to the store at {before}, and --nodes has some of these. For a separate store, list \
                 only new addresses. To stay in that store, start without --relocate, and if this node has moved, run `storage \
                 join {own}=<its address>`"
            ));
        }
        if members != given {
            return refuse(format!(
                "this directory knows the members {members:?} of epoch {}, not {given:?}. Give each node the same --nodes: the \
                 members of the directory with the highest epoch. If this node has missed a change, leave it stopped, and once \
                 the others run, replace it with a new node and `storage replace`. If they are no majority, use `storage backup \
                 <file> --from <directory>` on the newest one, and `storage restore <file>` on a new store",
                saved.view.epoch()
            ));
        }
        let mut founders = Founders::of(nodes, 0);
        founders.nodes.iter_mut().for_each(|node| node.disk = RELOCATED);
        self.write_now(move |disk| {
            tables::set_message(disk, FOUNDERS, &founders)?;
            tables::set(disk, ALONE, (given.len() == 1).into())?;
            tables::remove_message(disk, MEMBERSHIP)
        })?;
        let after = node_list(nodes.members());
        tracing::warn!("node {own}: the data of {before} now belongs to a separate store at {after}");
        Ok(())
    }
}

/// What a directory says about its store.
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
        // A node may have stopped between its relocation and its start.
        let view =
            state.map(|state| View::from_saved(&state)).transpose()?.unwrap_or_else(|| founders.view());
        Ok(Self { own, view, founders, is_ready: disk.read(|disk| tables::number(disk, READY))? > 0 })
    }

    fn has_begun(&self) -> bool {
        self.view.epoch() > 0 && self.founders.missing().is_empty()
    }

    fn is_member(&self) -> bool {
        self.is_ready && self.view.members().any(|(id, _)| id == self.own)
    }

    /// Whether the view is the one that a relocation made.
    fn is_relocated(&self) -> bool {
        self.view.epoch() == 1 && self.founders.nodes.first().is_some_and(|node| node.disk == RELOCATED)
    }

    /// Whether no majority has been met since a relocation, as after one with a wrong list.
    fn awaits_relocated_peers(&self) -> bool {
        self.is_relocated() && self.view.cluster_id().is_none() && self.addresses().count() > 1
    }

    /// The members and the next members.
    fn addresses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.view.members().chain(self.view.next_members())
    }

    /// Whether calls to the saved address of the node reach this socket.
    fn is_at(&self, listen: SocketAddr) -> bool {
        let is_local = |was: SocketAddr| UdpSocket::bind((was.ip(), 0)).is_ok();
        let mut own = self.addresses().filter(|(id, _)| *id == self.own).flat_map(|(_, was)| resolve(was));
        own.any(|was| {
            was == listen || listen.ip().is_unspecified() && was.port() == listen.port() && is_local(was)
        })
    }

    /// The address of this node in `nodes`, if it is a member that has saved another.
    fn other_address_in<'n>(&self, nodes: &'n View) -> Option<&'n str> {
        let (_, given) = nodes.members().find(|(id, _)| *id == self.own)?;
        let (_, was) = self.view.members().find(|(id, _)| *id == self.own)?;
        let is_alias = || resolve(was).iter().any(|was| resolve(given).contains(was));
        (self.has_begun() && was != given && !is_alias()).then_some(given)
    }

    /// Whether this is a store of one node that no other machine could dial, and `nodes` has another address for it.
    fn is_corrected_by(&self, nodes: &View) -> bool {
        self.is_member()
            && ids(nodes) == [self.own.get()]
            && self.addresses().all(|(id, was)| id == self.own && is_local_only(was))
            && self.other_address_in(nodes).is_some()
    }

    /// Whether `nodes` has a member at its saved address.
    fn is_named_in(&self, nodes: &View) -> bool {
        // The list of a node that has joined need not have the right ids.
        let has_ids = nodes.members().any(|(id, _)| id == self.own);
        let pairs = || {
            self.addresses().flat_map(|(id, was)| {
                nodes.members().filter(move |node| node.0 == id || !has_ids).map(move |(_, is)| (was, is))
            })
        };
        let is_alias = |(was, is): (&str, &str)| {
            let is = resolve(is);
            resolve(was).iter().any(|was| is.contains(was))
        };
        pairs().any(|(was, is)| was == is) || pairs().any(is_alias)
    }

    fn no_member(&self) -> String {
        format!(
            "this is not the directory of a member, so it cannot move to other addresses: check --data. If node {} has left or \
             not joined yet, start a node with a new id and an empty directory, without --relocate, and run `storage join`",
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

fn refuse(reason: String) -> Result<(), Status> {
    Err(Status::failed_precondition(reason))
}
