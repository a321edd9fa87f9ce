//! The service that runs on each member. It stores the view, rejects requests from other epochs, and carries
//! out changes.

mod admission;
mod service;

use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex as BlockingMutex, OnceLock};

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio_util::task::TaskTracker;
use tonic::Status;

use crate::id::AsNodeId;
use crate::link::dial::claims::ClusterSource;
use crate::membership::access::AllowChanges;
use crate::membership::decree::Acceptor;
use crate::membership::departure::disconnect_after;
use crate::membership::format;
use crate::membership::gate::Gate;
use crate::membership::lineage::Relation;
use crate::membership::members::Members;
use crate::membership::messages::foreign;
use crate::membership::storage::Storage;
use crate::membership::view::{View, ids};
use crate::quorum::QuorumSystem;
use crate::server::handler::context::ServerContext;
use crate::server::peers::registry::Registry;
use crate::util::sync::Mutex;

type BoxError = Box<dyn Error + Send + Sync>;
pub(super) type Shared = Arc<dyn QuorumSystem + Send + Sync>;
/// A handler's future, boxed so that its body is not recompiled as part of the server's generic code.
pub(super) type HandlerFuture<T> = BoxFuture<'static, Result<T, Status>>;
type CopyData = Box<dyn Fn(Members) -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// A service that makes a node a member of a system with dynamic membership. Add it to the node's server.
///
/// ```
/// # use gorums::{Methods, Service};
/// # struct Storage;
/// # impl Service for Storage { const NAME: &'static str = "Storage"; fn register(self, _: &mut Methods) {} }
/// # async fn copy(members: gorums::membership::Members) -> Result<(), gorums::QuorumError> { Ok(()) }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let storage = gorums::membership::Memory::default();
/// use gorums::membership::{Member, Members, View};
/// use gorums::{Configuration, Server};
///
/// let addresses = [(1, "10.0.0.1:8080"), (2, "10.0.0.2:8080"), (3, "10.0.0.3:8080")];
/// let members = Members::new(Configuration::builder().node_map(addresses).connect_lazy()?);
///
/// // The operator runs `init` once on each initial member. `storage` is typically a `File`.
/// if std::env::args().nth(1).as_deref() == Some("init") {
///     Member::create(1, members, storage, View::first(addresses))?;
///     return Ok(());
/// }
///
/// let member = Member::open(1, members, storage)?.transfer(copy);
/// let server = Server::builder().add_service(Storage).add_service(member);
/// # Ok(()) }
/// ```
///
/// The set of members can change only if the nodes have a [`transfer`](Self::transfer) function, or are
/// [`stateless`](Self::stateless).
///
/// It guards all of the server's services, including any added later. They handle quorum calls, uploads,
/// streaming calls and `each` calls made through [`Members`] only if the node is in the caller's epoch. All
/// other calls are handled in any epoch: calls to a single [`Node`](crate::Node), calls on an ordinary
/// [`Configuration`](crate::Configuration), and one-way messages.
///
/// These services are available only while the node has a view that includes it. Before it joins, and once it
/// learns that it was [removed](crate::membership#removed-nodes), it rejects all calls to them with
/// `UNAVAILABLE`. Hosted tonic services, such as health checks, are always available.
///
/// Before the node takes part in a new view, it finishes requests from older views. A handler should
/// therefore stop when its call is [cancelled](crate::ServerContext::cancelled): one that never stops keeps
/// the node from taking part in changes.
///
/// A handler may make calls on [`Members`]. If the membership changes in the meantime, those calls continue
/// in the new view while the change waits for the handler.
pub struct Member {
    pub(super) id: u32,
    pub(super) members: Members,
    disk: Arc<BlockingMutex<Disk>>,
    may_block: bool,
    /// Decides which requests this member handles.
    gate: Mutex<Gate>,
    /// The registry of peers connected to this node's server.
    registry: OnceLock<Arc<Registry>>,
    /// Held while the node asks the others for their view.
    catch_up_lock: Semaphore,
    /// Held while the node copies data to the next members.
    pub(super) copies: Semaphore,
    pub(super) transfer: Option<Transfer>,
    pub(super) allow_changes: Option<AllowChanges>,
    on_lost_storage: Option<Box<dyn Fn() + Send + Sync>>,
    /// The read quorums and the write quorums.
    pub(super) quorums: Option<[Shared; 2]>,
}

/// How the application's data reaches the next members.
pub(super) enum Transfer {
    Copy(CopyData),
    /// The application has no data.
    Nothing,
}

/// The persistent state of the node.
struct Disk {
    acceptor: Acceptor,
    storage: Box<dyn Storage>,
}

impl Member {
    /// Sets up an initial member of a new system, and saves the system's `first` view. Call this once per
    /// node, and [`open`](Self::open) at every later start.
    ///
    /// The id must be from 1 to 2^20 - 1. The node calls other members through `members`. All initial members
    /// must pass the same view; a node that passes a different one belongs to another cluster.
    ///
    /// **Let the operator say that the system is new**, for example with an `init` command. Empty storage
    /// does not prove it: a member that is created again after losing its disk counts towards quorums without
    /// its data, and acknowledged writes are lost.
    ///
    /// # Errors
    ///
    /// Fails with [`AlreadyExists`](io::ErrorKind::AlreadyExists) if the storage is not empty. Also fails if
    /// it cannot be read or written, or if the view has invalid addresses or belongs to a different cluster
    /// than `members`.
    pub fn create(
        id: impl AsNodeId,
        members: Members,
        mut storage: impl Storage,
        mut first: View,
    ) -> io::Result<Self> {
        if storage.load()?.is_some() {
            let reason = "the membership storage is already in use: call `Member::create` only to set up a \
                          new system, and `Member::open` at every later start";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
        }

        if first.epoch == 1 && first.lineage().is_anonymous() {
            first.origin = first.lineage().fingerprint;
        }
        let needs_saving = first.epoch > 0;
        Self::start(id.number(), members, Box::new(storage), Acceptor::new(first), needs_saving)
    }

    /// Opens a node with the view that it has saved. Use this to restart any node, and to start one that is
    /// going to join an existing system.
    ///
    /// The id must be from 1 to 2^20 - 1. The node calls other members through `members`.
    ///
    /// If `storage` is empty, the node rejects the application's calls until a [`Change`](super::Change)
    /// adds it. A member that has lost its storage therefore stays out of service. Replace it with a node
    /// that has a new id.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be read or written, uses a newer format or holds another program's data.
    /// Also fails if the view has invalid addresses or belongs to a different cluster than `members`.
    pub fn open(id: impl AsNodeId, members: Members, mut storage: impl Storage) -> io::Result<Self> {
        let saved = storage.load()?.map(|state| format::decode(&state)).transpose()?;
        Self::start(id.number(), members, Box::new(storage), saved.unwrap_or_default(), false)
    }

    fn start(
        id: u32,
        members: Members,
        mut storage: Box<dyn Storage>,
        mut acceptor: Acceptor,
        mut needs_saving: bool,
    ) -> io::Result<Self> {
        let view = &mut acceptor.view;
        // A single initial member needs no agreement, so it picks the cluster id itself.
        if view.has_single_initial_member() && view.contains(id) && view.cluster_id().is_none() {
            view.cluster = members.new_id();
            needs_saving = true;
        }

        if !members.bind(view).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))? {
            let reason = format!(
                "the storage belongs to {}, but the `Members` belong to another cluster",
                view.lineage()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        if needs_saving {
            storage.save(&format::encode(&acceptor))?;
        }

        let gate = Gate::new(id, acceptor.view.clone());
        Ok(Self {
            id,
            members,
            may_block: storage.may_block(),
            disk: Arc::new(BlockingMutex::new(Disk { acceptor, storage })),
            gate: Mutex::new(gate),
            registry: OnceLock::new(),
            catch_up_lock: Semaphore::new(1),
            copies: Semaphore::new(1),
            transfer: None,
            allow_changes: None,
            on_lost_storage: None,
            quorums: None,
        })
    }

    /// Sets the function that transfers application data to the next members. Set it on every node: a
    /// node that has none and is not [`stateless`](Self::stateless) neither coordinates nor votes for a
    /// change that adds or removes a member.
    ///
    /// When `transfer` returns, a majority of the next members must have everything that a majority of the
    /// members had when it was called. Values written in the meantime reach both majorities, and the transfer
    /// must not overwrite them with older ones. For a register, it is enough to read the newest value and
    /// write it back.
    ///
    /// Make calls with [`Members::call`] on the `Members` passed to the closure. These calls need quorums of
    /// both the current and the next members. Before handling them, a node finishes requests from older
    /// views, whose replies may still count towards a quorum. If the order of two calls matters, await the
    /// first before making the second.
    ///
    /// The closure runs on the node coordinating the change. It may run more than once, even concurrently on
    /// another node. If another node undoes or finishes the change first, the closure's future is dropped.
    ///
    /// If the transfer fails, the change remains in progress. Request it again to finish it, or request the
    /// reverse change to undo it.
    #[must_use]
    pub fn transfer<Fut, E>(mut self, transfer: impl Fn(Members) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError>,
    {
        self.transfer = Some(Transfer::Copy(Box::new(move |members| {
            let transfer = transfer(members);
            Box::pin(async { transfer.await.map_err(Into::into) })
        })));
        self
    }

    /// Declares that a change needs no [`transfer`](Self::transfer), because the members store no data that
    /// the next members need.
    #[must_use]
    pub fn stateless(mut self) -> Self {
        self.transfer = Some(Transfer::Nothing);
        self
    }

    /// Lets callers other than nodes change the membership, if `allow` returns true for their request. Set it
    /// on every node.
    ///
    /// With mutual TLS or pinned keys, only callers whose certificate or key identifies a node may do so by
    /// default. Others can read the view, but get `PERMISSION_DENIED` for a change. Where callers cannot
    /// prove who they are, as without TLS, all of them may change the membership, and `allow` is not called.
    ///
    /// Custom transports that identify their peers are checked in the same way. If client certificates are
    /// optional or gorums cannot tell, as with `ServerTls::from_rustls` or a tonic host server's TLS, a
    /// caller without one is rejected unless you set `trust_claimed_ids`.
    ///
    /// The members vote by calling each other, so `allow` must also admit them if their own certificates name
    /// no node. A handler that requests a change uses its own node's certificate, so it must authorize its
    /// caller first.
    ///
    /// ```
    /// # fn run(member: gorums::membership::Member) {
    /// let member = member.allow_changes_from(|ctx| {
    ///     ctx.peer_certificates().is_some_and(|peer| peer.uris().eq(["spiffe://example.org/operator"]))
    /// });
    /// # }
    /// ```
    #[must_use]
    pub fn allow_changes_from(
        mut self,
        allow: impl Fn(&ServerContext) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.allow_changes = Some(Box::new(allow));
        self
    }

    /// Sets the quorums that the application uses in [`decide`](crate::membership::MembersCall::decide). The
    /// default is majorities only. Combine several kinds with [`or`](QuorumSystem::or).
    ///
    /// Each quorum must intersect every other quorum and every majority. Before a change, the node checks
    /// this for the next members, and rejects the change if two sets do not intersect. The error names them.
    /// Unless the quorums only count nodes, the check is limited to 20 members.
    ///
    /// [`Quorum::Threshold`](crate::Quorum::Threshold) does not grow with the number of members: quorums of 2
    /// intersect among 3 nodes, but not among 4. Majorities always do.
    #[must_use]
    pub fn quorums(mut self, system: impl QuorumSystem + Send + Sync + 'static) -> Self {
        let system: Shared = Arc::new(system);
        self.quorums = Some([system.clone(), system]);
        self
    }

    /// Like [`quorums`](Self::quorums), but with separate read and write quorums, such as 3 and 2 out of 4
    /// nodes.
    ///
    /// Each read quorum must intersect every write quorum, and both must intersect every majority. Two write
    /// quorums need not intersect: to replace the newest value, read it first.
    #[must_use]
    pub fn read_write_quorums(
        mut self,
        read: impl QuorumSystem + Send + Sync + 'static,
        write: impl QuorumSystem + Send + Sync + 'static,
    ) -> Self {
        self.quorums = Some([Arc::new(read), Arc::new(write)]);
        self
    }

    /// Sets a callback that reports lost storage. It runs if this node bootstrapped a cluster alone and is
    /// then called by members of another cluster that it bootstrapped earlier. The node rejects those calls
    /// regardless, and should stop. `notify` must not block for long.
    #[must_use]
    pub fn on_lost_storage(mut self, notify: impl Fn() + Send + Sync + 'static) -> Self {
        self.on_lost_storage = Some(Box::new(notify));
        self
    }

    /// Returns whether the node's server belongs to a [`System`](crate::System).
    pub(super) fn is_in_system(&self) -> bool {
        self.registry.get().is_some_and(|registry| registry.configuration().is_some())
    }

    pub(super) fn view(&self) -> View {
        self.gate.lock().view.clone()
    }

    /// Applies `change` to the persistent state, and saves the result. Returns the new state and the result
    /// of `change`, which indicates whether the acceptor granted the request.
    pub(super) async fn update(
        &self,
        change: Box<dyn FnOnce(&mut Acceptor) -> bool + Send>,
    ) -> Result<(Acceptor, bool), Status> {
        let disk = self.disk.clone();
        let update = move || {
            let mut disk = disk.lock().map_err(|_| io::Error::other("an earlier update panicked"))?;

            let mut acceptor = disk.acceptor.clone();
            let is_granted = change(&mut acceptor);

            let state = format::encode(&acceptor);
            if state != format::encode(&disk.acceptor) {
                disk.storage.save(&state)?;
                disk.acceptor = acceptor.clone();
            }
            Ok((acceptor, is_granted))
        };

        let updated = if self.may_block {
            spawn_blocking(update).await.unwrap_or_else(|error| Err(io::Error::other(error)))
        } else {
            update()
        };
        updated.map_err(|error| Status::unavailable(format!("the membership storage failed: {error}")))
    }

    /// Adopts any new information in a view of this node's cluster. From then on, the node rejects requests
    /// from other epochs.
    pub(super) async fn learn(&self, view: View) -> Result<(), Status> {
        let own = self.view();
        if own.relation(&view) != Relation::Same {
            return Err(foreign(self.id, &own, view.lineage()));
        }

        let Some(view) = own.merged(&view) else { return Ok(()) };
        if view.members.is_empty() || view.epoch == u64::MAX {
            return Err(Status::invalid_argument(
                "a view must have at least one member and an epoch below the maximum",
            ));
        }
        if own.epoch == 0 && view.contains(self.id) {
            let id = self.id;
            let reason = format!(
                "node {id} was a member before, but its storage is empty: replace it with a node that has a new id"
            );
            return Err(Status::failed_precondition(reason));
        }

        if !self.members.adopt(&view).map_err(|error| Status::invalid_argument(error.to_string()))? {
            // Adoption failed, because this node is waiting to join a different cluster than the view's.
            return Err(foreign(self.id, &self.members.view(), view.lineage()));
        }

        let learn = move |acceptor: &mut Acceptor| {
            acceptor.learn(&view);
            true
        };
        let (Acceptor { view, .. }, _) = self.update(Box::new(learn)).await?;

        // Update the server's peers first, because new members may call this node as soon as it starts
        // accepting requests in the new view.
        self.follow(&view);
        let departed = self.gate.lock().enter(&view);

        if let Some(registry) = self.registry.get() {
            for (id, requests) in departed {
                disconnect_after(registry, id, requests);
            }
        }
        Ok(())
    }

    /// Sets the server's peers to the members of `view`.
    fn follow(&self, view: &View) {
        if let Some(registry) = self.registry.get() {
            registry.follow(view.epoch, ids(&view.nodes()).into_iter());
            // If the cluster started with this node as its only member, accept streams from other clusters
            // and reject their requests individually. Those requests are how the node detects that it has
            // lost its storage.
            if let Some(cluster) = view.cluster_id().filter(|_| !view.has_single_initial_member()) {
                registry.set_cluster_id(cluster, ClusterSource::View);
            }
        }
    }

    /// Waits for these requests from older epochs to finish.
    async fn finish(&self, older: &[TaskTracker]) {
        for running in older {
            running.wait().await;
        }
        self.gate.lock().older.retain(|running| !running.is_empty());
    }
}

impl_debug! { Member, |member| id = member.id, view = member.view() }
