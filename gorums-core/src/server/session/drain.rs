//! Lets a stopping system wait for the handlers on its configuration's channels, which serve local calls and
//! callbacks.
//!
//! These channels must stay open for the calls that the handlers make, so new requests keep arriving. The
//! drain ignores these *late* requests; otherwise, under steady load, every shutdown would take the full
//! drain timeout.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::link::outbox::Outbox;
use crate::link::pool::Pool;
use crate::util::sync::Mutex;

/// Tracks the handlers that a system must wait for when it stops.
pub(crate) struct Drain {
    /// Holds a token for each awaited handler, detached task and [`DrainHold`].
    awaited: TaskTracker,
    /// `None` once the drain has begun.
    sessions: Mutex<Option<Vec<Weak<SessionDrain>>>>,
}

/// One session's state within a [`Drain`].
pub(crate) struct SessionDrain {
    awaited: TaskTracker,
    outbox: Arc<Outbox>,
    has_begun: AtomicBool,
    /// Cancelled when the drain begins, or the configuration closes.
    closing: CancellationToken,
    /// The turn of the first request that arrived after the drain began, or `u64::MAX` until all earlier
    /// requests have started.
    first_late_turn: AtomicU64,
}

/// Makes a drain wait for a session's queued requests, whose handlers have not started yet.
pub(crate) struct DrainHold {
    session: Arc<SessionDrain>,
    /// One past the turn of the last request that was queued when the dispatcher noticed the drain.
    end_turn: Option<u64>,
    _token: TaskTrackerToken,
}

impl Drain {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { awaited: TaskTracker::new(), sessions: Mutex::new(Some(Vec::new())) })
    }

    /// Adds a new session. Returns `None` if the drain has already begun, in which case all of the session's
    /// requests are late.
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
        // Prune ended sessions only when the list is full, so that reconnects rarely pay for the scan.
        if sessions.len() == sessions.capacity() {
            sessions.retain(|session| session.strong_count() > 0);
        }
        sessions.push(Arc::downgrade(&session));
        Some(session)
    }

    /// Tells streaming handlers to stop, and waits until all requests received so far, and any work they
    /// detached, have finished.
    ///
    /// # Cancel safety
    ///
    /// The handlers keep running if the future is dropped.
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

    /// Returns `true` if all `waiting` requests arrived after the drain began, in which case this hold can be
    /// dropped. Every turn from `next_turn` onwards is then marked as late.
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
