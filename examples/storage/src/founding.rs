//! How a new store starts, and how a node detects that it has lost its disk.
//!
//! A node with an empty disk may belong to a new store, or it may have lost writes that it acknowledged. The
//! command line is the same in both cases, so the operator must [declare](Disk::init) that each initial member
//! (or *founder*) is new. Only then does its disk get a random number. The founders ask each other for these
//! numbers, and start serving once they know all of them. If its peers remember a different number for a node,
//! that node has lost its disk, declared or not. Nodes with a different list of founders are ignored: either
//! one of the lists is wrong, or they belong to another store.
//!
//! If all founders have lost their disks and are declared new, a member that joined later may take them for the
//! old ones. Its [checkpoints](crate::replica::checkpoints) show that they are not.
//!
//! A node that joins later saves the member list before it becomes a member. If it is a member but has no
//! saved list, it has also lost its disk. If it lists itself in `--nodes`, it assumes that it is a founder,
//! and then learns from its peers that it is already a member. The same applies to a founder whose addresses
//! have changed since the store started.
//!
//! A node that starts a store alone has no peers to ask, but after a wrong declaration, it learns of its loss
//! when a member of its old store calls. If it is restarted with all members in `--nodes`, it assumes
//! that they are founders too, but they all reply with an empty list of founders, because they joined later.

use std::io;
use std::pin::pin;
use std::time::Duration;

use common::options::node_list;
use futures_util::StreamExt;
use futures_util::future::{join_all, ready, select};
use gorums::membership::{Storage, View};
use gorums::{Configuration, Status, WithoutEffect};
use tokio::time::sleep;

use crate::disk::{Disk, lost_disk};
use crate::proto::{Founder, Founders, NodeStatus, RegistersNodeClient};
use crate::replica::Replica;
use crate::tables::{self, ALONE, FOUNDERS, LOST, MEMBERSHIP, NODE, READY, VOUCHED};

const PAUSE: Duration = Duration::from_millis(100);

impl Founders {
    /// Creates the list of initial members from the view `first`, without their disk numbers.
    pub(crate) fn of(first: &View) -> Self {
        let founder = |(id, address): (gorums::NodeId, &str)| Founder {
            id: id.get(),
            address: address.to_owned(),
            disk: 0,
        };
        Self { nodes: first.members().map(founder).collect() }
    }

    fn with_disk(mut self, id: u32, disk: u64) -> Self {
        self.nodes.iter_mut().filter(|node| node.id == id).for_each(|node| node.disk = disk);
        self
    }

    /// Saves the list. If it is complete, the node is ready.
    fn save(&self, disk: &redb::WriteTransaction) -> Result<(), redb::Error> {
        let is_complete = !self.nodes.is_empty() && self.missing().is_empty();
        tables::set_message(disk, FOUNDERS, self)?;
        tables::set(disk, READY, is_complete.into())
    }

    /// Returns the initial view, which is empty on a node that joins an existing store.
    pub(crate) fn view(&self) -> View {
        match &*self.nodes {
            [] => View::default(),
            nodes => View::first(nodes.iter().map(|node| (node.id, &node.address))),
        }
    }

    fn ids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Returns the nodes whose disk numbers are not known yet.
    pub(crate) fn missing(&self) -> Vec<u32> {
        self.nodes.iter().filter(|node| node.disk == 0).map(|node| node.id).collect()
    }

    /// Returns whether both lists are complete and have the same disk numbers, which proves that they
    /// describe the same store.
    pub(crate) fn has_disks_of(&self, other: &Self) -> bool {
        let disks =
            |founders: &Self| founders.nodes.iter().map(|node| (node.id, node.disk)).collect::<Vec<_>>();
        !self.nodes.is_empty() && self.missing().is_empty() && disks(self) == disks(other)
    }

    /// Returns the disk number of node `id`, or 0 if it is unknown.
    fn disk(&self, id: u32) -> u64 {
        self.nodes.iter().find(|node| node.id == id).map_or(0, |node| node.disk)
    }

    /// Returns whether node `id` has the same address in both lists.
    fn agrees_on(&self, other: &Self, id: u32) -> bool {
        self.nodes.iter().any(|own| {
            own.id == id && other.nodes.iter().any(|node| (node.id, &node.address) == (id, &own.address))
        })
    }

    /// Adds the disk numbers known to those peers that have the same initial members. Returns an error
    /// message if this node must not take part in the store.
    fn learn(&mut self, own: u32, others: &[Self]) -> Result<(), String> {
        // Treat a running store as the one that the operator intended if its initial members mostly match
        // this node's list.
        let is_intended = |other: &&Self| {
            let shared = self.ids().into_iter().filter(|id| self.agrees_on(other, *id)).count();
            other.missing().is_empty() && 2 * shared > self.nodes.len().min(other.nodes.len())
        };
        if let Some(other) = others.iter().find(is_intended) {
            if !other.ids().contains(&own) {
                let theirs = other.ids();
                let ours = self.ids();
                return Err(format!(
                    "the store was started by nodes {theirs:?}, not {ours:?}: to join it, start this node \
                     with --listen, omit it from --nodes, and then run `storage join`. To take over from a \
                     failed node, run `storage replace` instead. Either way, the id must be new"
                ));
            }
            if other.disk(own) != self.disk(own) {
                return Err(lost_disk(own));
            }
        }

        let others: Vec<_> = others.iter().filter(|other| other.view() == self.view()).collect();

        // A node that knows every disk number has started the store, so its numbers are authoritative.
        if let Some(other) = others.iter().find(|other| other.missing().is_empty()) {
            self.clone_from(other);
        }

        for node in self.nodes.iter_mut().filter(|node| node.disk == 0) {
            node.disk = others.iter().map(|other| other.disk(node.id)).max().unwrap_or_default();
        }
        Ok(())
    }
}

/// Returns the initial members, normally as saved on disk. If the store has not started yet, the members of
/// `first` replace the saved list, so that the operator can correct a wrong list or id.
pub(crate) fn choose_founders(disk: &Disk, own: u32, first: &View) -> Result<Founders, Status> {
    let mut founders = Founders::of(first);
    if let Some(known) = disk.read(|disk| tables::message::<Founders>(disk, FOUNDERS))? {
        let last_id = disk.read(|disk| tables::number(disk, NODE))? as u32;
        let has_same_list = founders.nodes.is_empty() || known.view() == founders.view();
        if disk.read(tables::has_begun)? || (last_id == own && has_same_list) {
            return Ok(known);
        }

        // Keep the disk's number, because peers may already know it.
        founders = founders.with_disk(own, known.disk(last_id));
    }

    disk.write_now(move |disk| {
        tables::set(disk, NODE, own.into())?;
        tables::remove_message(disk, MEMBERSHIP)?;
        founders.save(disk)?;
        Ok(founders)
    })
}

/// Gives the disk of initial member `own` its number, if the operator has declared that it is new. Until then,
/// keeps `init` possible. Fails if the node is known to have lost its disk.
pub(crate) fn accept_declaration(disk: &Disk, own: u32, mut founders: Founders) -> Result<Founders, Status> {
    let setup = disk.setup();

    let is_lost = disk.read(|disk| {
        let is_marked = tables::number(disk, LOST)? > 0 || tables::number(disk, ALONE)? > 0;
        Ok(is_marked && tables::number(disk, READY)? == 0)
    })?;
    if is_lost && !founders.nodes.is_empty() {
        return Err(Status::failed_precondition(lost_disk(own)));
    }

    if founders.missing().contains(&own) {
        if !setup.is_declared() && disk.read(|disk| tables::number(disk, VOUCHED))? == 0 {
            return setup.accept_init().map(|()| founders).map_err(unwritable);
        }

        founders = disk.write_now(move |disk| {
            let founders = founders.with_disk(own, common::unique_number());
            tables::set(disk, VOUCHED, 1)?;
            founders.save(disk).map(|()| founders)
        })?;
    }

    setup.close().map(|()| founders).map_err(unwritable)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn unwritable(error: io::Error) -> Status {
    Status::internal(format!("cannot write to the data directory: {error}"))
}

/// Fails if a node is neither an initial member nor part of a store, and has no `peers` that name a store to
/// join.
pub(crate) fn check_store_is_named(
    disk: &Disk,
    founders: &Founders,
    peers: &Configuration,
) -> Result<(), Status> {
    if founders.nodes.is_empty() && peers.is_empty() && !disk.read(tables::has_begun)? {
        return Err(Status::failed_precondition(
            "a new node must know which store to join: list its members in --nodes",
        ));
    }
    Ok(())
}

/// Makes sure that a joining node has learned a view from the nodes in its list. From then on, it rejects the
/// views of other stores. Until then, it would accept any of them.
pub(crate) async fn identify_store(replica: &Replica) -> Result<(), Status> {
    let members = replica.members();

    // One member's view is enough, so do not wait for the rest of the call.
    let mut views = members.changes().filter(|view| ready(view.epoch() > 0));
    select(views.next(), pin!(members.refresh())).await;

    if members.view().epoch() == 0 {
        return Err(Status::unavailable(format!(
            "node {} joins only the store of the nodes in its --nodes, and has not reached any of its \
             members",
            replica.id()
        ))
        .without_effect());
    }
    Ok(())
}

/// Stops the node if it joined an existing store and has since lost its disk.
pub(crate) fn check_disk(replica: &mut Replica) {
    if replica.is_listed(1) && matches!(replica.load(), Ok(None)) {
        replica.fail_as_lost();
    }
}

/// Marks an initial member as ready once it knows all of the disk numbers. The calls to `nodes` carry no epoch,
/// because there is none yet.
pub(crate) async fn found(replica: Replica, nodes: Configuration) -> Result<(), Status> {
    let own = replica.id().get();
    let disk = replica.disk();
    let mut saved: Founders = disk.read(|disk| tables::message(disk, FOUNDERS))?.unwrap_or_default();
    let mut mismatched = Vec::new();

    while !saved.missing().is_empty() {
        saved =
            accept_declaration(disk, own, saved).inspect_err(|error| disk.fail(error.message().into()))?;
        let survey = Survey::take(own, &nodes.without([own]), &saved).await;

        let founders = match survey.conclude(own, &saved) {
            Ok(founders) => founders,
            Err(reason) => return reject(&replica, reason).await,
        };
        if founders.missing().is_empty() {
            disk.write(move |disk| founders.save(disk)).await?;
            disk.setup().set_reason(None);
            replica.set_ready(true);
            return Ok(());
        }

        disk.setup().set_reason(Some(survey.explain_wait(disk, own, &founders)));
        for other in survey.founders.into_iter().filter(|other| other.view() != saved.view()) {
            if !mismatched.contains(&other) {
                warn_about_other_list(own, &saved, &other);
                mismatched.push(other);
            }
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Stops an initial member that must not take part in the store.
async fn reject(replica: &Replica, reason: String) -> Result<(), Status> {
    // The node has saved nothing else, so removing these two records lets it restart as a joining node.
    let is_lost = reason == lost_disk(replica.id().get());
    let forget = move |disk: &redb::WriteTransaction| {
        if is_lost {
            tables::set(disk, LOST, 1)?;
        }
        tables::remove_message(disk, FOUNDERS)?;
        tables::remove_message(disk, MEMBERSHIP)
    };

    let disk = replica.disk();
    disk.write(forget).await?;
    let closed = disk.setup().close();
    disk.fail(reason);
    closed.map_err(unwritable)
}

/// The peers' answers to one round of a waiting initial member's queries.
struct Survey {
    /// The lists of the peers that are initial members of some store.
    founders: Vec<Founders>,
    /// Whether every peer has answered.
    is_complete: bool,
    /// The reports of the peers whose store is running, but does not have this node's disk number on record.
    running: Vec<NodeStatus>,
}

impl Survey {
    async fn take(own: u32, peers: &Configuration, saved: &Founders) -> Self {
        // Call each node separately, because they may belong to different stores.
        let answers = join_all(peers.iter().map(async |node| node.founding(()).await.ok())).await;
        let started = peers.iter().zip(&answers).filter(|(_, answer)| {
            let knows_disk = |other: &Founders| saved.disk(own) != 0 && other.disk(own) == saved.disk(own);
            answer.as_ref().is_some_and(|other| other.missing().is_empty() && !knows_disk(other))
        });
        let reports = join_all(started.map(async |(peer, _)| peer.report(()).await)).await;

        Self {
            is_complete: answers.iter().all(Option::is_some),
            founders: answers.into_iter().flatten().filter(|other| !other.nodes.is_empty()).collect(),
            running: reports.into_iter().flatten().filter(|status| status.ready).collect(),
        }
    }

    /// Adds the disk numbers that the peers know to `saved`. Returns an error message if node `own` must not
    /// take part in the store.
    fn conclude(&self, own: u32, saved: &Founders) -> Result<Founders, String> {
        let mut founders = saved.clone();
        let learned = founders.learn(own, &self.founders);

        // One peer that lists this node as a member is not enough evidence. That peer may belong to an
        // unrelated store, and be in `--nodes` by mistake.
        let lists_node = |status: &&NodeStatus| status.peers.iter().any(|peer| peer.node == own);
        let witnesses = self.running.iter().filter(lists_node).count();
        let have_all_joined = self.is_complete && self.founders.is_empty();
        if witnesses > 0 && (learned.is_err() || have_all_joined || 2 * witnesses > saved.nodes.len()) {
            return Err(lost_disk(own));
        }
        learned.map(|()| founders)
    }

    fn explain_wait(&self, disk: &Disk, own: u32, founders: &Founders) -> String {
        let missing = founders.missing();
        if let Some(peer) = self.running.first() {
            format!(
                "node {own} has no data, but node {} in --nodes belongs to a running store. If that is the \
                 wrong store, correct --nodes. Otherwise, {}",
                peer.node,
                lost_disk(own)
            )
        } else if missing.contains(&own) {
            disk.setup().init_advice("storage")
        } else {
            let view = founders.view();
            let addresses = node_list(view.members().filter(|(id, _)| missing.contains(&id.get())));
            format!(
                "node {own}: waiting for nodes {missing:?} to start the store: {addresses}. Start them, and \
                 follow their logs"
            )
        }
    }
}

fn warn_about_other_list(own: u32, founders: &Founders, other: &Founders) {
    let theirs = node_list(other.view().members());
    let ours = node_list(founders.view().members());

    // Suppose that every node was given the same wrong address for one node. Only that node can reach all of
    // its peers, so it has started a store with the wrong list.
    let advice = if other.missing().is_empty() {
        ". The other node has already started a store and will keep its list: if that list is wrong and the \
         store has no data, stop that node, and start it on an empty directory"
    } else {
        ""
    };

    tracing::warn!(
        "node {own}: another node was started with {theirs}, not {ours}: restart the one whose --nodes is wrong{advice}"
    );
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;

    #[test]
    fn detects_lost_disk() {
        let first = View::first([(1, "a:1"), (2, "b:1"), (3, "c:1")]);
        let [one, two, three] = [1, 2, 3].map(|id| Founders::of(&first).with_disk(id, id.into()));

        let mut all = one.clone();
        all.learn(1, from_ref(&two)).unwrap();
        assert_eq!(all.missing(), [3]);
        all.learn(1, &[two.clone(), three]).unwrap();
        assert!(all.missing().is_empty());

        let mut late = two;
        late.learn(2, from_ref(&all)).unwrap();
        assert_eq!(late, all);

        let lost = Founders::of(&first).with_disk(2, 22).learn(2, from_ref(&all)).unwrap_err();
        assert!(lost.contains("node 2 has lost its disk"), "{lost}");

        let other = View::first([(1, "a:1"), (2, "b:1"), (4, "d:1")]);
        assert!(Founders::of(&other).with_disk(4, 4).learn(4, &[all]).is_err());
    }
}
