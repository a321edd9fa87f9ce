//! Lets a system that stops wait for the handlers on the channels of its configuration: those of the own node, and of calls back.
//!
//! These channels have to stay open for the calls that the handlers make, so new requests keep arriving. Such *late* requests are
//! not waited for, or a steady load would make each stop last for the whole drain timeout.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::link::outbox::Outbox;
use crate::link::pool::Pool;
use crate::util::sync::Mutex;

/// The wait of one system for these handlers.
pub(crate) struct Drain {
    /// Has a token for each handler and each piece of detached work that is waited for, and for each [`DrainHold`].
    awaited: TaskTracker,
    /// `None` once the drain has begun.
    sessions: Mutex<Option<Vec<Weak<SessionDrain>>>>,
}

/// The part of one session in a [`Drain`].
pub(crate) struct SessionDrain {
    awaited: TaskTracker,
    outbox: Arc<Outbox>,
    has_begun: AtomicBool,
    /// Cancelled when the drain begins, or the configuration closes.
    closing: CancellationToken,
    /// The turn of the first late request; `u64::MAX` until all earlier ones have started.
    first_late_turn: AtomicU64,
}

/// Makes a drain wait for the requests of a session whose handlers have not started yet.
pub(crate) struct DrainHold {
    session: Arc<SessionDrain>,
    /// The turn after those of the requests that were waiting when the session's dispatcher noticed the drain.
    end_turn: Option<u64>,
    _token: TaskTrackerToken,
}

impl Drain {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { awaited: TaskTracker::new(), sessions: Mutex::new(Some(Vec::new())) })
    }

    /// Adds a new session. `None` if the drain has begun, so that all its requests are late.
    pub(super) fn join(&self, pool: &Pool, outbox: &Arc<Outbox>) -> Option<Arc<SessionDrain>> {
        let session = Arc::new(SessionDrain {
            awaited: self.awaited.clone(),
            outbox: outbox.clone(),
            has_begun: AtomicBool::new(false),
            closing: pool.closing().child_token(),
            first_late_turn: AtomicU64::new(u64::MAX),
        });
        let mut sessions = self.sessions.lock();
        let sessions = sessions.as_mut()?;
        // Only a full list is scanned for ended sessions, so that a reconnect rarely pays for that.
        if sessions.len() == sessions.capacity() {
            sessions.retain(|session| session.strong_count() > 0);
        }
        sessions.push(Arc::downgrade(&session));
        Some(session)
    }

    /// Tells streaming handlers to end. Resolves when the requests that have arrived so far are handled, and the work that they have
    /// detached is done.
    ///
    /// # Cancel safety
    ///
    /// The handlers go on if the future is dropped.
    pub(crate) async fn run(&self) {
        let sessions = self.sessions.lock().take().unwrap_or_default();
        for session in sessions.iter().filter_map(Weak::upgrade) {
            session.has_begun.store(true, SeqCst);
            session.closing.cancel();
            session.outbox.wake_driver();
        }
        self.awaited.close();
        self.awaited.wait().await;
    }
}

impl SessionDrain {
    pub(crate) fn hold(self: &Arc<Self>) -> DrainHold {
        DrainHold { session: self.clone(), end_turn: None, _token: self.awaited.token() }
    }

    pub(super) fn is_late(&self, turn: u64) -> bool {
        turn >= self.first_late_turn.load(SeqCst)
    }

    pub(super) fn token(&self) -> TaskTrackerToken {
        self.awaited.token()
    }

    pub(super) fn closing(&self) -> &CancellationToken {
        &self.closing
    }
}

impl DrainHold {
    #[inline]
    pub(crate) fn has_drain_begun(&self) -> bool {
        self.session.has_begun.load(SeqCst)
    }

    /// Whether only late requests still wait for their turns, given how many wait. If so, they count as late from
    /// `next_turn` on, and this hold can be dropped.
    #[cold]
    pub(crate) fn try_release(&mut self, waiting: usize, next_turn: u64) -> bool {
        let end_turn = *self.end_turn.get_or_insert(next_turn + waiting as u64);
        let are_all_late = waiting == 0 || next_turn >= end_turn;
        if are_all_late {
            self.session.first_late_turn.store(next_turn, SeqCst);
        }
        are_all_late
    }
}
