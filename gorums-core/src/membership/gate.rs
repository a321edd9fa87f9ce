//! Decides which requests a member handles. A request must come from the member's cluster and, if it expects
//! an acknowledgement, from the member's epoch.

use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;

use crate::membership::lineage::{Lineage, Relation};
use crate::membership::messages::{CHANGE, EPOCH, LEARN, LINEAGE, NAME, VOTE, foreign, no_member, refusal};
use crate::membership::rate_limit::RateLimit;
use crate::membership::view::View;
use crate::method::CallType;
use crate::server::handler::interceptor::ServerCall;

/// The token that tracks a request in its epoch, and the trackers for requests still running in older epochs.
pub(super) type Running = (TaskTrackerToken, Vec<TaskTracker>);

/// The information that a request carries about its caller's view.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct Caller {
    pub(super) epoch: Option<u64>,
    lineage: Option<Lineage>,
    /// Whether the request's epoch must match the node's.
    pub(super) is_fenced: bool,
    /// Whether the request is part of a change, or of the agreement on the cluster id.
    pub(super) is_internal: bool,
    /// Whether the request carries a complete view, which its handler checks.
    has_view: bool,
    /// Whether the caller is a plain gRPC client, which cannot know who the members are.
    is_plain_grpc: bool,
}

impl Caller {
    pub(super) fn of(call: &ServerCall) -> Self {
        let entry = |name| call.metadata().get(name).map(|value| value.to_str().unwrap_or_default());
        let has_view = [LEARN.name(), NAME.name()].contains(&call.method());
        let is_internal = has_view || [VOTE.name(), CHANGE.name()].contains(&call.method());
        let epoch = entry(EPOCH);

        Self {
            epoch: epoch.and_then(|epoch| epoch.parse().ok()),
            lineage: entry(LINEAGE).and_then(Lineage::decode),
            is_fenced: epoch.is_some() && is_acknowledged(call.call_type()) && !is_internal,
            is_internal,
            has_view,
            is_plain_grpc: call.context().request().session.is_plain_grpc(),
        }
    }
}

/// Returns whether a reply to this type of call confirms that the node has done the work. Such calls must be
/// rejected if they come from a different view.
fn is_acknowledged(call_type: CallType) -> bool {
    match call_type {
        CallType::Rpc | CallType::QuorumCall | CallType::Upload | CallType::QuorumUpload => true,
        // A one-way message has no reply. A reply stream may never end, so a change could wait for it
        // forever.
        CallType::Unicast | CallType::Multicast | CallType::StreamingQuorumCall => false,
    }
}

pub(super) struct Gate {
    id: u32,
    pub(super) view: View,
    lineage: Lineage,
    /// Tracks the running requests of the current epoch.
    running: TaskTracker,
    /// Tracks the requests that are still running in older epochs.
    pub(super) older: Vec<TaskTracker>,
    naming: RateLimit,
}

impl Gate {
    pub(super) fn new(id: u32, view: View) -> Self {
        Self {
            id,
            lineage: view.lineage(),
            view,
            running: TaskTracker::new(),
            older: Vec::new(),
            naming: RateLimit::default(),
        }
    }

    /// Merges in any new information from a view of the same cluster.
    pub(super) fn enter(&mut self, view: &View) {
        let Some(view) = self.view.merged(view) else { return };
        if view.epoch > self.view.epoch {
            let older = std::mem::take(&mut self.running);
            older.close();
            self.older.push(older);
        }

        self.lineage = view.lineage();
        self.view = view;
    }

    pub(super) fn admit(&self, caller: &Caller) -> Result<Option<Running>, Status> {
        if caller.is_plain_grpc && !self.view.contains(self.id) {
            return Err(Status::unavailable(no_member(self.id)));
        }

        if self.view.epoch == 0 {
            if caller.is_fenced || caller.lineage.is_some() && !caller.is_internal {
                return Err(Status::unavailable("the node is not a member of a system yet"));
            }
            return Ok(None);
        }

        let is_current = caller.epoch == Some(self.view.epoch);
        if let Some(theirs) = caller.lineage {
            match self.lineage.relation(theirs) {
                Relation::Same => {}
                Relation::Unknown
                    if caller.has_view || theirs.is_anonymous() && self.lineage.is_anonymous() => {}
                // The rejection below includes this node's view, so the caller can compare the two views
                // itself.
                Relation::Unknown if caller.is_fenced && !is_current => {}
                // The caller's view may be from before the cluster was assigned an id.
                Relation::Unknown
                    if theirs.is_anonymous()
                        && self.lineage.origin == 0
                        && caller.epoch.is_some()
                        && !is_current => {}
                Relation::Unknown | Relation::Foreign => return Err(foreign(self.id, &self.view, theirs)),
            }
        }

        if !caller.is_fenced {
            Ok(None)
        } else if !is_current {
            Err(refusal(&self.view))
        } else if self.view.contains(self.id) {
            Ok(Some((self.running.token(), self.older.clone())))
        } else {
            Err(Status::failed_precondition(no_member(self.id)))
        }
    }

    /// Returns whether the caller may know a newer view of this cluster.
    pub(super) fn is_behind(&self, caller: &Caller) -> bool {
        self.view.epoch > 0
            && caller.is_fenced
            && caller.epoch > Some(self.view.epoch)
            && !self.is_foreign(caller)
    }

    fn is_foreign(&self, caller: &Caller) -> bool {
        caller.lineage.is_some_and(|theirs| self.lineage.relation(theirs) == Relation::Foreign)
    }

    /// Returns whether this node bootstrapped its cluster alone, and the caller belongs to another cluster
    /// that grew from the same first view.
    pub(super) fn has_founded_twice(&self, caller: &Caller) -> bool {
        self.view.has_single_initial_member()
            && caller.epoch > Some(1)
            && self.is_foreign(caller)
            && caller.lineage.is_some_and(|theirs| [0, self.lineage.origin].contains(&theirs.origin))
    }

    /// Returns whether this node should start another attempt to get a cluster id now, and records the
    /// attempt if so.
    pub(super) fn try_begin_naming(&mut self) -> bool {
        self.lineage.cluster.is_none() && self.view.contains(self.id) && self.naming.try_begin()
    }
}
