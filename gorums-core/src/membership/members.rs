//! The handle that callers use to call the current members.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, stream};
use tokio::time::{Instant, sleep};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::ClusterId;
use crate::configuration::{Configuration, QuorumTarget, latency};
use crate::error::{ConfigError, ErrorClass, NodeError, QuorumError, QuorumErrorKind, Reason};
use crate::link::calls::options::{CallOptions, Retry};
use crate::link::dial::claims::{ClusterSource, IdSource};
use crate::membership::call::MembersCall;
use crate::membership::change::Change;
use crate::membership::lineage::Relation;
use crate::membership::messages::{CHANGE, EPOCH, LINEAGE, TRANSFER, VIEW};
use crate::membership::rate_limit::RateLimit;
use crate::membership::request::MakeCall;
use crate::membership::seeds::{addresses_to_probe, probe};
use crate::membership::view::{Nodes, View};
use crate::peer::identity::differ;
use crate::util::sync::{Mutex, watch};

/// How long a member has to start a change before the next member is asked as well. Starting takes a few
/// round trips and disk syncs.
const CHANGE_PATIENCE: Duration = Duration::from_secs(3);

/// A handle for calls to the current members of a system.
///
/// ```
/// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()> { panic!() } }
/// # impl Register for gorums::Configuration {}
/// # async fn run(value: u64) -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::Configuration;
/// use gorums::membership::Members;
///
/// let seeds = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
/// let members = Members::new(seeds);
/// members.call(|nodes| nodes.write(value)).majority().await?;
/// println!("epoch {}", members.view().epoch());
/// # Ok(()) }
/// ```
///
/// It is cheap to clone, and clones share their connections. When the membership changes, unaffected members
/// keep their connections and call order. Connections to removed members close.
#[derive(Clone)]
pub struct Members {
    /// The newest view that this caller knows.
    current: Arc<watch::Sender<Current>>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Whether the seeds include every node in their connection pool. If not, the pool's other nodes may
    /// belong to other clusters.
    owns_pool: bool,
    /// Whether a [`Member`](crate::membership::Member) keeps the view up to date.
    belongs_to_member: AtomicBool,
    /// Limits how often a caller asks for the cluster id.
    id_lookups: Mutex<RateLimit>,
    /// The ids and addresses with which the handle was created.
    seeds: Nodes,
    /// Limits how often a caller asks its seeds for a view.
    seed_probes: Mutex<RateLimit>,
}

// No user code runs while these locks are held.
impl std::panic::RefUnwindSafe for Shared {}

/// A view and its nodes.
#[derive(Clone)]
pub(super) struct Current {
    pub(super) view: Arc<View>,
    /// The view's nodes. Calls on this configuration carry the view's epoch.
    pub(super) nodes: Configuration,
}

impl Current {
    fn new(view: View, nodes: &Configuration) -> Self {
        let mut metadata = cluster_metadata(&view);
        metadata.insert(EPOCH, MetadataValue::from(view.epoch));
        Self { nodes: nodes.with_view_metadata(metadata), view: Arc::new(view) }
    }
}

/// Returns the retry policy for a change that has failed on all of these nodes.
fn change_retry_policy(nodes: &Configuration) -> Retry {
    let options = nodes.members().call_options().cloned().unwrap_or_default();
    match (&options.retry, options.wait_for_ready) {
        (Some(retry), _) => **retry,
        (None, Some(true)) => Retry::until_deadline().only(|error| !error.is_ambiguous()),
        (None, _) => Retry::up_to(1),
    }
}

fn cluster_metadata(view: &View) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    // The lineage contains only hex digits and slashes, so it is always a valid metadata value.
    if view.epoch > 0
        && let Ok(lineage) = view.lineage().encode().parse()
    {
        metadata.insert(LINEAGE, lineage);
    }
    metadata
}

impl Members {
    /// Creates a handle from *seeds*: nodes that know the current members. The first call learns the members
    /// from the seeds, and fails if they belong to different clusters. It waits up to a second for
    /// unresponsive seeds, or up to 100 ms once a majority has replied. The handle queries the seeds again if
    /// it later reaches too few members.
    ///
    /// The first call also fails if half or more of the seeds do not reply and the view from the others lists
    /// their ids at different addresses. The seeds that replied may then belong to another cluster. This
    /// check is skipped if the configuration specifies that view's cluster id.
    ///
    /// Configuration and builder options also apply to members that join later.
    ///
    /// The configuration's node ids matter only if the nodes' certificates contain ids: a node whose
    /// certificate has a different id is rejected. In that case, give each node its actual id with
    /// [`node_map`](crate::ConfigurationBuilder::node_map).
    #[expect(clippy::needless_pass_by_value, reason = "the members take its connections over")]
    pub fn new(seeds: Configuration) -> Self {
        seeds.set_id_source(IdSource::Seed);
        let view = View { epoch: 0, ..View::first(seeds.iter().map(|node| (node.id(), node.address()))) };
        let owns_pool = seeds.members().directory().is_some_and(|all| all.nodes().len() == seeds.len());
        let shared = Shared { owns_pool, seeds: view.nodes(), ..Shared::default() };

        Self { current: Arc::new(watch::Sender::new(Current::new(view, &seeds))), shared: Arc::new(shared) }
    }

    /// Returns the newest view known to this handle. Its epoch is 0 before the first call.
    pub fn view(&self) -> View {
        (*self.current.borrow().view).clone()
    }

    /// Returns the current members and, during a change, the next members. Use this configuration for one-way
    /// messages, streaming calls, and calls to one node.
    ///
    /// For quorum calls, uploads and `each`, use [`call`](Self::call) instead: on this configuration, they
    /// fail after a change, because nodes reject their requests. Nodes also reject a streaming call from
    /// another epoch, so [`refresh`](Self::refresh) before you open one. Members handle all other calls in
    /// any epoch. A call to one [`Node`](crate::Node) does not carry an epoch, but a quorum call on
    /// a [subset](Configuration::intersection) of one node does.
    pub fn configuration(&self) -> Configuration {
        self.current.borrow().nodes.clone()
    }

    /// Returns options that ensure a call to a single [`Node`](crate::Node) is handled only by a node in this
    /// cluster, even if one side has no cluster id yet. Calls on the [configuration](Self::configuration)
    /// already use them.
    pub fn cluster_options(&self) -> CallOptions {
        CallOptions::new().metadata(cluster_metadata(&self.current.borrow().view))
    }

    /// Returns a stream that yields the newest known view, then each newer one. A slow reader may miss some,
    /// but always gets the newest. The handle learns about changes only from its calls, such as
    /// [`refresh`](Self::refresh).
    pub fn changes(&self) -> impl Stream<Item = View> + Send + Unpin + use<> {
        let mut views = self.subscribe();
        views.mark_changed();
        Box::pin(stream::unfold(views, async |mut views| {
            views.changed().await.ok()?;
            let view = views.borrow_and_update().view.clone();
            Some(((*view).clone(), views))
        }))
    }

    /// Asks a majority of the members for the newest view.
    ///
    /// # Errors
    ///
    /// See [`MembersCall::majority`].
    pub async fn refresh(&self) -> Result<View, QuorumError> {
        self.ask_for_view().await
    }

    /// Implements [`refresh`](Self::refresh). The future is boxed so that it is compiled once rather than for
    /// each caller.
    pub(super) fn ask_for_view(&self) -> BoxFuture<'_, Result<View, QuorumError>> {
        Box::pin(async move {
            let call = self.call(|nodes| QuorumTarget::quorum_call(nodes, &VIEW, ()));
            let view = call.newest(View::cluster_id).await?.value;
            // `call` has already adopted any newer epoch, so this can only add the cluster id.
            let _ = self.adopt(&view);
            Ok(view)
        })
    }

    /// Waits until this handle knows a view that is newer than `epoch`.
    pub(super) async fn wait_for_epoch_after(&self, epoch: u64) {
        // This cannot fail, because this handle owns the sender.
        let _ = self.subscribe().wait_for(|current| current.view.epoch > epoch).await;
    }

    /// Learns an initial view from the seeds, if they have one. Fails only if they belong to different
    /// clusters.
    pub(super) async fn discover(&self) -> Result<(), QuorumError> {
        tokio::select! {
            biased;
            () = self.wait_for_epoch_after(0) => Ok(()),
            result = self.ask_for_view() => match result {
                Err(error) if matches!(error.reason(), Some(Reason::Other(_))) => Err(error),
                _ => Ok(()),
            },
        }
    }

    /// Asks the seeds for a newer view, just as a new handle would. This is used after a call has reached too
    /// few members. Returns whether a newer view is now known.
    ///
    /// Probes are rate-limited, and are only sent to addresses where a non-member may be listening.
    pub(super) fn rediscover<'a>(
        &'a self,
        failures: &'a [NodeError],
        deadline: Option<Instant>,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Current { view, nodes } = self.current();
            let addresses = addresses_to_probe(&self.shared.seeds, &view, failures);
            if view.epoch > 0 && !addresses.is_empty() && self.shared.seed_probes.lock().try_begin() {
                for (_, found) in probe(&nodes, &addresses, deadline).await {
                    // `adopt` ignores views from other clusters.
                    let _ = self.adopt(&found);
                }
            }

            self.current().view.epoch > view.epoch
        })
    }

    /// Fetches the cluster id in the background, at a limited rate. Assigning the id does not change the
    /// epoch, so nodes never report it by rejecting a call.
    pub(super) fn look_for_id(&self) {
        if !self.shared.belongs_to_member.load(Relaxed)
            && self.shared.id_lookups.lock().try_begin()
            && let Some(runtime) = self.configuration().pool().home_runtime()
        {
            let members = self.clone();
            crate::util::task::spawn_on(runtime, Box::pin(async move { _ = members.ask_for_view().await }));
        }
    }

    /// Changes the membership and returns the resulting view.
    ///
    /// The member with the lowest latency coordinates the change. If it fails, the next one takes over. If it
    /// has not started within 3 s, for example because its disk hangs, the next one is asked as well. If all
    /// fail, the request is retried if the configuration has a [`Retry`] policy, or if `wait_for_ready` is
    /// set and members are down. Concurrent changes are applied one at a time.
    ///
    /// You can request a change as soon as the nodes involved are listening. Before failing a change because
    /// nodes appear down, a member redials them. It waits for unresponsive nodes for up to a second or a
    /// quarter of the remaining time, whichever is shorter.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn run(members: gorums::membership::Members) -> Result<(), Box<dyn std::error::Error>> {
    /// use gorums::membership::Change;
    ///
    /// let view = members.change(Change::replace(1, 4, "10.0.0.4:8080"), Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The error lists why each contacted member failed. If the change is invalid, for example because it
    /// replaces a node that is not a member, only one member is asked. After a
    /// [timeout](crate::QuorumErrorKind::DeadlineExceeded), the change may continue: request it again to wait
    /// for it.
    ///
    /// Nodes reject the change if they have no [`transfer`](crate::membership::Member::transfer), or if the
    /// caller [may not change the membership](crate::membership::Member::allow_changes_from).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not stop a change that has started.
    pub async fn change(&self, change: Change, timeout: Duration) -> Result<View, QuorumError> {
        let start = Instant::now();
        let left = || timeout.saturating_sub(start.elapsed());
        let nodes = self.configuration();
        // A timeout here is ignored, because the calls below report it.
        tokio::time::timeout(timeout, self.discover()).await.unwrap_or(Ok(()))?;

        let retry = change_retry_policy(&nodes);
        // Disable per-call retries: waiting for a member that is down would leave no time for the others.
        let once = self.cluster_options().retry(Retry::up_to(1)).wait_for_ready(false);
        let nodes = nodes.with_options(once);
        let is_permanent = |error: &NodeError| error.class() == ErrorClass::Permanent;

        let mut errors = Vec::new();
        let mut may_have_run = false;
        let mut kind = QuorumErrorKind::Incomplete;
        'rounds: for round in 1.. {
            may_have_run |= errors.drain(..).any(|error: NodeError| error.is_ambiguous());

            let order = nodes.sorted_by(latency);
            let mut unasked = order.nodes().iter();
            let mut asked = FuturesUnordered::new();

            loop {
                if let Some(node) = unasked.next() {
                    let call =
                        QuorumTarget::quorum_call(&nodes.intersection([node.id()]), &CHANGE, change.clone());
                    asked.push(call.timeout(left()).first());
                }

                let answer = tokio::select! {
                    biased;
                    answer = asked.next() => answer,
                    () = self.change_has_not_begun(), if unasked.len() > 0 => continue,
                };
                match answer {
                    Some(Ok(view)) => {
                        // The node has already checked the ids and addresses in this view.
                        let _ = self.adopt(&view);
                        return Ok(view);
                    }
                    Some(Err(error)) => errors.extend(error.nodes().iter().cloned()),
                    None => break,
                }

                if errors.iter().any(is_permanent) {
                    may_have_run |= !asked.is_empty();
                    break 'rounds;
                }
            }

            if !errors.iter().any(|error| retry.wants_retry(error, round)) {
                break;
            }
            sleep(retry.retry_delay(round, 0.5).min(left())).await;
            if left().is_zero() {
                kind = QuorumErrorKind::DeadlineExceeded;
                break;
            }
        }

        if may_have_run {
            errors = errors.into_iter().map(NodeError::after_earlier).collect();
        }
        let (kind, _) = kind.given(&errors);
        Err(QuorumError::new(kind, CHANGE.name(), (1, 0, nodes.len()), errors))
    }

    /// Checks the view every [`CHANGE_PATIENCE`], and resolves if no change is in progress. A change in
    /// progress may copy data for hours, and asking another member would only duplicate that work.
    async fn change_has_not_begun(&self) {
        loop {
            sleep(CHANGE_PATIENCE).await;
            if self.refresh().await.is_ok_and(|view| !view.is_changing()) {
                return;
            }
        }
    }

    /// Prepares a quorum call, an upload or an [`each`](crate::ConfigurationExt::each) on the members. `make`
    /// receives the nodes to contact and builds the call on them. Nothing is sent until you await a terminal
    /// method of [`MembersCall`].
    ///
    /// If the call discovers different members or a node with an outdated view, `make` runs again with the
    /// nodes that remain to be contacted. It must therefore create an upload's stream each time, and **the
    /// function passed to `each` must be safe to repeat**.
    ///
    /// Because `make` may receive only some of the members, **choose per-node data by node id**, never by a
    /// node's position or the number of nodes. This applies to [`scatter`](crate::scatter), `map_request`,
    /// `map_metadata` and `each`.
    pub fn call<Req: 'static, Resp: 'static, F: MakeCall<Req, Resp>>(&self, make: F) -> MembersCall<'_, F> {
        MembersCall { members: self, make }
    }

    /// Returns a handle to the same members, for use by a transfer. Nodes finish requests from older views
    /// before handling its calls, because those requests may still count towards a quorum.
    pub(super) fn for_transfer(&self) -> Self {
        let mut metadata = MetadataMap::new();
        metadata.insert(TRANSFER, MetadataValue::from_static("yes"));

        let Current { view, nodes } = self.current();
        let nodes = nodes.with_view_metadata(metadata);
        Self { current: Arc::new(watch::Sender::new(Current { view, nodes })), shared: self.shared.clone() }
    }

    pub(super) fn current(&self) -> Current {
        self.current.borrow().clone()
    }

    /// Like [`view`](Self::view), but does not copy the view.
    pub(super) fn shared_view(&self) -> Arc<View> {
        self.current.borrow().view.clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Current> {
        self.current.subscribe()
    }

    /// Adopts any new information in a view, such as an in-process member's view. Returns false, and
    /// changes nothing, if the view belongs to another cluster.
    ///
    /// # Errors
    ///
    /// Fails if the ids or addresses in the view are invalid.
    pub fn adopt(&self, view: &View) -> Result<bool, ConfigError> {
        self.adopt_if(view, Relation::Same)
    }

    /// Returns an id for a cluster that has none: the one set on the builder, if any, or else a random one.
    pub(super) fn new_id(&self) -> Vec<u8> {
        self.configuration().cluster_id().unwrap_or_else(ClusterId::random).to_bytes().to_vec()
    }

    /// Marks this handle as belonging to a member, and adopts the member's view. Returns false if the view
    /// belongs to another cluster.
    pub(super) fn bind(&self, view: &View) -> Result<bool, ConfigError> {
        self.shared.belongs_to_member.store(true, Relaxed);
        self.adopt(view)
    }

    /// Adopts a newer view whose cluster cannot be verified, because this caller's view predates the cluster
    /// id.
    pub(super) fn adopt_unchecked(&self, view: &View) -> bool {
        let own = self.current().view;
        !self.shared.belongs_to_member.load(Relaxed)
            && own.lineage().is_anonymous()
            && view.epoch > own.epoch
            && self.adopt_if(view, Relation::Unknown).unwrap_or(false)
    }

    fn adopt_if(&self, view: &View, relation: Relation) -> Result<bool, ConfigError> {
        loop {
            let before = self.current();
            if before.view.relation(view) != relation || differ(before.nodes.cluster_id(), view.cluster_id())
            {
                return Ok(false);
            }

            let Some(view) = before.view.merged(view) else { return Ok(true) };
            let is_newer = view.epoch > before.view.epoch;
            let cluster = view.cluster_id();
            let nodes = {
                // Connections to new members must outlive the runtime of the call that discovered them.
                let _runtime = before.nodes.pool().enter_home_runtime();
                before.nodes.with_members(&view.nodes())?
            };

            // Publish the new view only if no other task has replaced `before`. Otherwise, try again.
            let mut after = Current::new(view, &nodes);
            let mut is_adopted = false;
            self.current.send_if_modified(|current| {
                is_adopted = Arc::ptr_eq(&current.view, &before.view);
                if is_adopted {
                    std::mem::swap(current, &mut after);
                }
                // Do not notify subscribers if only the cluster id is new, so that their calls continue
                // undisturbed.
                is_adopted && is_newer
            });

            if is_adopted {
                if let Some(cluster) = cluster.filter(|_| self.shared.owns_pool)
                    && let Some(directory) = nodes.members().directory()
                {
                    directory.set_cluster(cluster, ClusterSource::View);
                }
                return Ok(true);
            }
        }
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Members").field(&self.current.borrow().view).finish()
    }
}
