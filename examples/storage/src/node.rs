//! A storage node, with its services and repair tasks.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use common::boxed;
use common::init::Setup;
use common::monitor::Monitor;
use common::options::node_list;
use futures_util::{FutureExt, StreamExt};
use gorums::membership::{Member, Members, Storage, View};
use gorums::{Configuration, Methods, Next, NodeId, Quorum, Reply, ServerCall, Service, Status};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster_id_upgrade::join_founders;
use crate::collect::collect;
use crate::disk::Disk;
use crate::founding::{
    accept_declaration, check_disk, check_store_is_named, choose_founders, found, identify_store,
};
use crate::proto::{NodeStatus, Registers, RegistersMethods, RegistersServer};
use crate::replica::Replica;
use crate::replica::checkpoints::{make_checkpoints, save_checkpoints, share_checkpoints};
use crate::replica::repair::{keep_up, reports, send_hints, transfer};
use crate::tables;

/// How often a node exchanges views with all its peers, in case any of them missed a change.
const REFRESH: Duration = Duration::from_secs(10);
/// How long a joining node waits for the request to start copying. If the change is still running, that
/// request arrives within a few round trips.
const COPY_START_TIMEOUT: Duration = Duration::from_secs(3);

/// The disk is considered hung if a write takes longer than this.
const DISK_LIMIT: Duration = Duration::from_secs(10);
/// The method that asks a member to run a membership change.
const CHANGE: &str = "gorums.Membership.Change";
/// The method that asks a member to vote on a membership change.
const VOTE: &str = "gorums.Membership.Vote";
/// The method that makes a node save a view.
const LEARN: &str = "gorums.Membership.Learn";
/// The method that members call to agree on a cluster id.
const NAMING: &str = "gorums.Membership.Name";
/// The metadata keys that mark a request as meant for a member.
const VIEW_METADATA: [&str; 2] = ["gorums-epoch", "gorums-lineage"];

/// Options for a node's repair tasks.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of bytes per second that each repair may read or copy; 16 MiB by default. Each copied
    /// entry, or run of adjacent entries, counts as at least 8 KiB.
    pub repair_rate: u32,
    /// How often the store discards its records of deleted keys, provided that all nodes are up; 30 s by
    /// default. Writes that take longer than this may fail.
    pub forget_every: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self { repair_rate: 16 << 20, forget_every: Duration::from_secs(30) }
    }
}

/// A storage node. It repairs itself and its peers until it is dropped.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::System;
/// use gorums::membership::{Members, View};
/// use storage::{Disk, Node, Options, Store};
///
/// let cluster = System::local_cluster(3).await?;
/// let founders = View::first(cluster.iter().map(|node| (node.id(), node.address())));
/// let mut nodes = Vec::new();
/// let mut systems = Vec::new();
/// for bound in cluster {
///     let disk = Disk::in_memory(bound.id())?;
///     let configuration = bound.configuration().clone();
///     let (node, services) = Node::start(bound.id(), disk, configuration, &founders, Options::default())?;
///     nodes.push(node);
///     systems.push(bound.add_service(services).serve());
/// }
///
/// nodes[0].ready().await;
/// let store = Store::new(Members::new(systems[0].configuration().clone()));
/// store.put("color", "blue").await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the node stops when this is dropped"]
pub struct Node {
    replica: Replica,
    tasks: JoinSet<Result<(), Status>>,
}

impl Node {
    /// Starts a node on its disk, and returns the services for its server.
    ///
    /// The members of `founders` start a new store together, once [`Disk::init`] has been called for each, and
    /// all of them are up at the same time. With `View::default()`, the node waits until the store
    /// that `nodes` belong to adds it. Once the store has started, the node ignores `founders` and uses the
    /// list saved on disk. It learns the current members from `nodes`.
    ///
    /// # Errors
    ///
    /// Fails if the disk has failed, has lost the node's data, is known to be an old copy, or contains
    /// invalid addresses. Also fails if a joining node cannot tell which store to join.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn start(
        id: NodeId,
        disk: Disk,
        nodes: Configuration,
        founders: &View,
        options: Options,
    ) -> Result<(Self, impl Service + use<>), Status> {
        let founders = choose_founders(&disk, id.get(), founders)?;
        check_store_is_named(&disk, &founders, &nodes.without([id]))?;
        let founders = accept_declaration(&disk, id.get(), founders)?;

        let replica = Replica::new(id, disk, Members::new(nodes.clone()), options.repair_rate)?;

        let member = open_member(replica.clone(), founders.view());
        let member = member.map_err(|error| Status::internal(error.to_string()))?.transfer(transfer);
        // Operators use ordinary client certificates, which already give them full access to the data.
        let member = member.allow_changes_from(|_| true);
        let lost = replica.clone();
        let member = member.on_lost_storage(move || lost.fail_as_lost());
        replica.set_open();

        let disk = replica.disk();

        let mut tasks = JoinSet::new();
        tasks.spawn(boxed(join_founders(replica.clone(), nodes.clone())));
        tasks.spawn(boxed(disk.monitor().clone().run(DISK_LIMIT).map(Ok)));
        tasks.spawn(boxed(log_changes(replica.clone())));
        tasks.spawn(boxed(make_checkpoints(replica.clone())));
        tasks.spawn(boxed(save_checkpoints(replica.clone())));
        tasks.spawn(boxed(found(replica.clone(), nodes)));
        tasks.spawn(boxed(collect(replica.clone(), options.forget_every)));
        tasks.spawn(boxed(supervise_repairs(replica.clone())));
        tasks.spawn(boxed(resume_joining(replica.clone())));

        let mut checked = replica.clone();
        tasks.spawn(boxed(async move {
            loop {
                // This call also updates any node that missed a change. If it fails, the next iteration
                // retries.
                let _ = reports(checked.members(), Quorum::All).await;
                check_disk(&mut checked);

                // These status calls also drive the agreement on a cluster id, so poll faster until the store
                // has an id.
                let view = checked.members().view();
                let awaits_cluster_id = view.epoch() > 0 && view.cluster_id().is_none();
                sleep(if awaits_cluster_id { REFRESH / 20 } else { REFRESH }).await;
            }
        }));

        Ok((Self { replica: replica.clone(), tasks }, Services { replica, member }))
    }

    /// Waits until the node is a member and ready.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped and the method called again.
    pub async fn ready(&self) {
        // This cannot fail, because the replica holds the sender.
        let _ = self.replica.ready().wait_for(|ready| *ready).await;
        let mut views = self.replica.members().changes();
        while views.next().await.is_some_and(|_| !self.replica.is_member()) {}
    }

    /// Returns the members known to this node.
    pub fn members(&self) -> &Members {
        self.replica.members()
    }

    /// Returns the disk monitor, which reports whether the disk is hung and how much space is free.
    pub fn monitor(&self) -> &Monitor {
        self.replica.disk().monitor()
    }

    /// Returns the state of the node's setup, which says what a new node is waiting for.
    pub fn setup(&self) -> &Setup {
        self.replica.disk().setup()
    }

    /// Waits until the node has failed, and returns the reason.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped and the method called again.
    pub async fn failed(&self) -> String {
        self.replica.disk().failed().await
    }

    /// Returns a function that reports the node's status, for example for metrics. That function fails if the
    /// disk has failed.
    pub fn reporter(&self) -> impl Fn() -> Result<NodeStatus, Status> + Send + Sync + use<> {
        let replica = self.replica.clone();
        move || replica.status()
    }

    /// Stops the repair tasks. The file is closed once the server has also dropped the node's services.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the repairs stop in the background.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

/// Opens the node's membership service, or creates it if the node is an initial member with an empty disk.
///
/// That disk may have been lost. Creating the member is safe only because the node does not serve or vote
/// until the other initial members have [confirmed that it is new](crate::founding).
fn open_member(mut replica: Replica, first: View) -> io::Result<Member> {
    let id = replica.id();
    let members = replica.members().clone();

    if first.epoch() > 0 && replica.load()?.is_none() {
        Member::create(id, members, replica, first)
    } else {
        Member::open(id, members, replica)
    }
}

/// The services that a node offers: the store, checkpoints and membership.
struct Services {
    replica: Replica,
    member: Member,
}

impl Service for Services {
    const NAME: &'static str = RegistersServer::<Replica>::NAME;

    fn register(self, methods: &mut Methods) {
        let monitor = self.replica.disk().monitor().clone();
        let replica = self.replica.clone();

        *methods = std::mem::take(methods).interceptor(move |call: ServerCall, next: Next| {
            let monitor = (call.method() == CHANGE).then(|| monitor.clone());
            let voter = (call.method() == VOTE).then(|| replica.clone());
            let carries_view = [LEARN, VOTE, NAMING].contains(&call.method());
            let newcomer = (carries_view && replica.members().view().epoch() == 0).then(|| replica.clone());
            let outsider = asks_about_outsider(&replica, &call).then(|| replica.clone());

            async move {
                if let Some(outsider) = outsider {
                    return describe(&outsider, &call).await;
                }
                if let Some(newcomer) = newcomer {
                    identify_store(&newcomer).await?;
                }
                if let Some(voter) = voter {
                    // A node that runs on an old copy of its directory may have forgotten its earlier votes,
                    // so wait for the rollback check before voting. Later requests may overtake this one,
                    // which is safe because votes are ordered by ballot.
                    call.context().release();
                    voter.check_current().await?;
                }

                let Some(monitor) = monitor else { return next.run(call).await };
                // If the disk hangs, fail the change so that the caller tries the next member.
                tokio::select! {
                    biased;
                    reason = monitor.hung() => Err(Status::unavailable(reason)),
                    reply = next.run(call) => reply,
                }
            }
        });

        self.member.register(methods);
        self.replica.witness().register(methods);
        RegistersServer::new(self.replica).register(methods);
    }
}

/// Returns whether `call` asks a node that has not joined a store about itself. The membership service would
/// reject the call, but `storage status` and the initial members need to recognize such a node.
fn asks_about_outsider(replica: &Replica, call: &ServerCall) -> bool {
    [RegistersMethods::REPORT.name(), RegistersMethods::FOUNDING.name()].contains(&call.method())
        && !VIEW_METADATA.iter().any(|key| call.metadata().contains_key(*key))
        && matches!(replica.clone().load(), Ok(None))
}

/// Answers a call that [asks about an outsider](asks_about_outsider).
async fn describe(replica: &Replica, call: &ServerCall) -> Result<Reply, Status> {
    if call.method() == RegistersMethods::REPORT.name() {
        call.reply(&replica.report(call.context(), ()).await?)
    } else {
        call.reply(&replica.founding(call.context(), ()).await?)
    }
}

/// Starts copying the keys to this node if the membership change that adds it was interrupted before the copy
/// began. The node is not ready until the copy begins, but calls may already need it to form a majority of
/// the next members.
async fn resume_joining(replica: Replica) -> Result<(), Status> {
    let awaits_copy = || {
        let joins = replica.members().view().next_members().any(|(id, _)| id == replica.id());
        joins && !replica.is_listed(1) && !*replica.ready().borrow()
    };
    let copy_if_overdue = || async {
        while awaits_copy() {
            sleep(COPY_START_TIMEOUT).await;
            if awaits_copy()
                && let Err(error) = transfer(replica.members().clone()).await
            {
                tracing::debug!("node {} cannot copy from the members yet: {error}", replica.id());
            }
        }
    };

    let mut views = replica.members().changes();
    loop {
        // A transfer belongs to a single view, so cancel it when the view changes.
        let next = tokio::select! {
            biased;
            next = views.next() => next,
            () = copy_if_overdue() => views.next().await,
        };
        if next.is_none() {
            return Ok(());
        }
    }
}

async fn log_changes(replica: Replica) -> Result<(), Status> {
    let mut views = replica.members().changes();
    while let Some(view) = views.next().await {
        let id = replica.id();
        let epoch = view.epoch();
        let members = node_list(view.members());

        if view.is_changing() {
            let next = node_list(view.next_members());
            tracing::info!("node {id}: in epoch {epoch}, the members are changing from {members} to {next}");
        } else if epoch > 0 {
            tracing::info!("node {id}: in epoch {epoch}, the members are {members}");
        }
    }
    Ok(())
}

/// Runs the repair tasks for each peer, starting and stopping them as the members change. Also deletes the
/// hints for nodes that have left, because those nodes copy all keys before they rejoin.
async fn supervise_repairs(replica: Replica) -> Result<(), Status> {
    let _ = replica.ready().wait_for(|ready| *ready).await;
    replica.check_current().await?;

    let mut repairs: BTreeMap<NodeId, (gorums::Node, JoinSet<_>)> = BTreeMap::new();
    let mut views = replica.members().changes();
    while views.next().await.is_some() {
        let nodes = replica.members().configuration();

        // A node with a new address counts as a new node.
        repairs.retain(|id, (node, _)| replica.is_member() && nodes.node(*id) == Some(&*node));
        for node in nodes.iter().filter(|node| replica.is_member() && node.id() != replica.id()) {
            repairs.entry(node.id()).or_insert_with(|| {
                let mut tasks = JoinSet::new();
                tasks.spawn(boxed(send_hints(replica.clone(), node.clone())));
                tasks.spawn(boxed(share_checkpoints(replica.clone(), node.clone())));
                tasks.spawn(boxed(keep_up(replica.clone(), node.clone())));
                (node.clone(), tasks)
            });
        }

        let ids: Vec<_> = nodes.node_ids().map(NodeId::get).collect();
        replica.disk().write(move |disk| tables::keep_missed(disk, &ids)).await?;
    }
    Ok(())
}
