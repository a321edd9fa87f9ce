//! The handle with which callers reach the members.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::call::QuorumCall;
use crate::configuration::{Configuration, QuorumTarget, latency};
use crate::error::{ConfigError, ErrorClass, NodeError, QuorumError, QuorumErrorKind};
use crate::link::options::CallOptions;
use crate::membership::call::MembersCall;
use crate::membership::change::Change;
use crate::membership::messages::{CHANGE, EPOCH, TRANSFER, VIEW};
use crate::membership::view::View;

/// A handle for calls to the current members of a system.
///
/// ```
/// # use gorums_core as gorums;
/// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
/// # impl Register for gorums::Configuration {
/// #     fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()> { panic!() }
/// # }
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
/// It is cheap to clone, and clones share their connections. When other nodes join or leave, the connection to a node stays
/// open, and calls to it stay in order. When a node is no longer a member, its connection closes.
#[derive(Clone)]
pub struct Members {
    current: Arc<watch::Sender<Current>>,
}

/// A view and its nodes.
#[derive(Clone)]
pub(super) struct Current {
    pub(super) view: Arc<View>,
    /// Their calls carry the epoch.
    pub(super) nodes: Configuration,
}

impl Current {
    fn new(view: View, nodes: &Configuration) -> Self {
        let mut metadata = MetadataMap::new();
        metadata.insert(EPOCH, MetadataValue::from(view.epoch));
        Self { nodes: nodes.with_options(CallOptions::new().metadata(metadata)), view: Arc::new(view) }
    }
}

impl Members {
    /// Creates a handle from some nodes that know the current members. The first call learns the members from any of these
    /// nodes.
    ///
    /// The options of the configuration and of its builder also apply to members that join later.
    ///
    /// The ids in the configuration matter only if the certificates of the nodes name them: a node whose certificate names
    /// another id is refused. Then give each node its own id, with
    /// [`node_map`](crate::ConfigurationBuilder::node_map).
    #[expect(clippy::needless_pass_by_value, reason = "the members take its connections over")]
    pub fn new(seeds: Configuration) -> Self {
        seeds.set_naming(crate::link::claims::Naming::Seed);
        let view = View { epoch: 0, ..View::first(seeds.iter().map(|node| (node.id(), node.address()))) };
        Self { current: Arc::new(watch::Sender::new(Current::new(view, &seeds))) }
    }

    /// The newest view that this handle knows. Its epoch is 0 before the first call.
    pub fn view(&self) -> View {
        (*self.current.borrow().view).clone()
    }

    /// The current members and, during a change, the next members. Use it for one-way messages, streaming calls, and calls
    /// to one node.
    ///
    /// For quorum calls, use [`call`](Self::call) instead: on this configuration, they fail after a change, with an
    /// error that is not [ambiguous](crate::NodeError::is_ambiguous). Nodes handle all other calls in any epoch. A call
    /// to one [`Node`](crate::Node) does not carry an epoch, but a quorum call on [`only`](Configuration::only) one
    /// node does.
    pub fn configuration(&self) -> Configuration {
        self.current.borrow().nodes.clone()
    }

    /// A stream of views: the newest that this handle knows, and then each newer one. A slow reader may miss some, but always
    /// gets the newest. The handle learns about changes only from its calls, such as [`refresh`](Self::refresh).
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
    /// Those of [`MembersCall::majority`].
    pub async fn refresh(&self) -> Result<View, QuorumError> {
        self.call(|nodes| QuorumTarget::quorum_call(nodes, &VIEW, ())).majority().await
    }

    /// Changes the members. Returns the view after the change.
    ///
    /// The member with the lowest latency makes the change. If it fails, the next one continues. Concurrent changes are made
    /// one after the other.
    ///
    /// # Errors
    ///
    /// The error contains the reason of each member that was asked. If the change is invalid, for example because it replaces
    /// a node that is not a member, only one member is asked. After a
    /// [timeout](crate::QuorumErrorKind::DeadlineExceeded), the change may continue: request it again to wait for it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not stop a change that has started.
    pub async fn change(&self, change: Change, timeout: Duration) -> Result<View, QuorumError> {
        let start = Instant::now();
        let nodes = self.configuration().sorted_by(latency);
        let mut errors = Vec::new();
        for node in &nodes {
            let call = QuorumTarget::quorum_call(&nodes.only([node.id()]), &CHANGE, change.clone());
            match call.timeout(timeout.saturating_sub(start.elapsed())).first().await {
                Ok(view) => {
                    // The node has already checked the ids and addresses in this view.
                    let _ = self.adopt(&view);
                    return Ok(view);
                }
                Err(error) => errors.extend(error.nodes().iter().cloned()),
            }
            if errors.iter().any(|error: &NodeError| error.class() == ErrorClass::Permanent) {
                break;
            }
        }
        let (kind, _) = QuorumErrorKind::Incomplete.given(&errors);
        Err(QuorumError::new(kind, CHANGE.name(), (1, 0, nodes.len()), errors))
    }

    /// Prepares a quorum call on the members. `make` gets the nodes to ask, and makes the call with a generated client.
    /// Nothing is sent until you await a terminal method of [`MembersCall`].
    ///
    /// If the members change during the call, `make` runs again, with the nodes that still have to be asked.
    pub fn call<Req: 'static, Resp: 'static, F>(&self, make: F) -> MembersCall<'_, F>
    where
        F: FnMut(&Configuration) -> QuorumCall<Req, Resp>,
    {
        MembersCall::new(self, make)
    }

    /// The same members for a transfer. What a node handles in older views may still count there, and so the node finishes
    /// it before it handles their requests.
    pub(super) fn for_transfer(&self) -> Self {
        let mut metadata = MetadataMap::new();
        metadata.insert(TRANSFER, MetadataValue::from_static("yes"));
        let Current { view, nodes } = self.current();
        let nodes = nodes.with_options(CallOptions::new().metadata(metadata));
        Self { current: Arc::new(watch::Sender::new(Current { view, nodes })) }
    }

    pub(super) fn current(&self) -> Current {
        self.current.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Current> {
        self.current.subscribe()
    }

    /// Adopts a view if it is newer.
    ///
    /// # Errors
    ///
    /// If the ids or addresses in the view are invalid.
    pub(super) fn adopt(&self, view: &View) -> Result<(), ConfigError> {
        let current = self.current();
        if view.epoch <= current.view.epoch {
            return Ok(());
        }
        let mut other = Current::new(view.clone(), &current.nodes.with_members(&view.nodes())?);
        self.current.send_if_modified(|current| {
            let is_newer = view.epoch > current.view.epoch;
            if is_newer {
                std::mem::swap(current, &mut other);
            }
            is_newer
        });
        Ok(())
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Members").field(&self.current.borrow().view).finish()
    }
}
