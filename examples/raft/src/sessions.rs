//! Sessions, which number writes so that each is applied exactly once.
//!
//! The state machine keeps the last reply for each of the 10,000 most recently used sessions, and rejects
//! writes from sessions it has forgotten. To tell a forgotten session from a new one, each session carries
//! the log index at which it was opened. Opening a session costs one round trip.

use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rand::RngExt;

use crate::error::Error;
use crate::proto::{Session, Written};
use crate::rng::SharedRng;

/// A pool of idle sessions. Each client has one, and each node has one for writes that arrive without a
/// session.
#[derive(Debug)]
pub(crate) struct Sessions {
    chance: SharedRng,
    idle: Mutex<Vec<Session>>,
}

impl Sessions {
    pub(crate) fn new(seed: u64) -> Self {
        Self { chance: SharedRng::new(seed), idle: Mutex::default() }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Session>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Performs a write in a session that no other write is using. `open` asks the leader for a new session's
    /// starting index.
    ///
    /// If the write fails or the future is dropped, the session is discarded, because its sequence number may
    /// or may not have been used.
    pub(crate) async fn write<O, W>(
        &self,
        open: impl Fn() -> O,
        write: impl Fn(Session) -> W,
    ) -> Result<Written, Error>
    where
        O: Future<Output = Result<u64, Error>>,
        W: Future<Output = Result<Written, Error>>,
    {
        loop {
            let idle = self.idle().pop();
            let session = if let Some(session) = idle {
                Session { sequence: session.sequence + 1, ..session }
            } else {
                // Opening a session writes nothing, so its errors are never ambiguous.
                let unwritten = |error: Error| if error.is_ambiguous() { Error::Unconfirmed } else { error };
                let opened = open().await.map_err(unwritten)?;
                Session { client: self.chance.rng().random(), sequence: 1, opened }
            };

            match write(session).await {
                Ok(written) => {
                    self.idle().push(session);
                    return Ok(written);
                }
                // The session expired while it was idle. Nothing was written, so retry with another one.
                Err(Error::SessionExpired) if session.sequence > 1 => {}
                Err(error) => return Err(error),
            }
        }
    }
}
