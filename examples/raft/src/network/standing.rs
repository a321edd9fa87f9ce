//! Whether a node may take part: one that has lost its directory must not.
//!
//! Such a node has forgotten its votes and the writes that it has acknowledged, but looks like a new one. Only its peers can tell
//! the difference. A founder [asks them](crate::node::roster) before it takes part. A node that waits to join knows nobody to
//! ask, so its callers say whether they know it as a voter.

use gorums::{MetadataMap, MetadataValue, ServerContext, Status};
use tokio::sync::watch;

use crate::storage::REPLACE;
use crate::types::Id;

/// The metadata of a call to a voter that has taken part before.
const VETERAN: &str = "raft-veteran";

/// What to do about a founder that is new, if its peers cannot confirm that.
pub(crate) const FIRST_START: &str = "If this node has never run with another directory, start it once with `--first-start`, \
     with the current members in `--nodes`, and without `--join`";

/// Marks a call to a peer that must have a log.
pub(crate) fn mark_veteran(metadata: &mut MetadataMap) {
    metadata.insert(VETERAN, MetadataValue::from_static("1"));
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The directory is empty, and the node waits for a cluster to call it.
    Waiting,
    /// The directory is empty, and the node asks the other founders about itself.
    Enrolling,
    TakesPart,
    Lost,
}

/// The state of this node. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    id: Id,
    state: watch::Sender<State>,
}

impl Standing {
    pub(crate) fn new(id: Id, is_empty: bool) -> Self {
        Self { id, state: watch::Sender::new(if is_empty { State::Waiting } else { State::TakesPart }) }
    }

    /// Checks a call of a peer. `needs_log` says that it asks for a vote in a cluster that has had a leader.
    pub(crate) fn check(&self, ctx: &ServerContext, needs_log: bool) -> Result<(), Status> {
        if ctx.metadata().contains_key(VETERAN) {
            self.change(State::Waiting, State::Lost);
        }
        match *self.state.borrow() {
            State::Waiting if needs_log => {
                Err(Status::unavailable("this node has no log, so it does not vote"))
            }
            State::Waiting | State::TakesPart => Ok(()),
            State::Enrolling => {
                Err(Status::unavailable("this node is empty, and waits for the other founders"))
            }
            State::Lost => Err(Status::failed_precondition(self.loss())),
        }
    }

    /// Notes that a waiting node has accepted a call of a peer.
    pub(crate) fn join(&self) {
        self.change(State::Waiting, State::TakesPart);
    }

    /// Makes a waiting node refuse its peers until it has enrolled. Returns whether it was waiting.
    pub(crate) fn begin_enrolling(&self) -> bool {
        self.change(State::Waiting, State::Enrolling)
    }

    pub(crate) fn finish_enrolling(&self) {
        self.change(State::Enrolling, State::TakesPart);
    }

    pub(crate) fn fail_enrolling(&self) {
        self.change(State::Enrolling, State::Lost);
    }

    pub(crate) fn takes_part(&self) -> bool {
        *self.state.borrow() == State::TakesPart
    }

    /// Waits until the node turns out to have lost its directory, and says what to do.
    pub(crate) async fn lost(&self) -> String {
        // This has the sender.
        let _ = self.state.subscribe().wait_for(|state| *state == State::Lost).await;
        self.loss()
    }

    fn loss(&self) -> String {
        format!(
            "node {} is empty, but its peers count it as a member that has taken part. {FIRST_START}; peers of 0.1.3 need an \
             upgrade for that. Otherwise, its data is gone. {REPLACE}, while a majority of the members is up",
            self.id
        )
    }

    fn change(&self, from: State, to: State) -> bool {
        self.state.send_if_modified(|state| {
            let applies = *state == from;
            if applies {
                *state = to;
            }
            applies
        })
    }
}
