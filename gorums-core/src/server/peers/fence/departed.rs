//! Remembers the last dial and the refused requests of clients whose streams have all ended. The time is passed in.
//!
//! An older stream may still be on its way, held up in a proxy. Its requests must not run after those of a newer one.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use crate::id::MessageId;

/// A client is remembered for at least this long: several times the timeouts of common proxies.
const RETENTION: Duration = Duration::from_secs(10 * 60);
/// It is forgotten earlier if this many others depart after it. This bounds the memory to about 2 MiB.
const MAX_CLIENTS: usize = 50_000;
/// Clients number their dials from this one. No stream is older, so it need not be remembered.
const FIRST_DIAL: u64 = 1;

/// Two generations of dials, by a keyed hash of the client's name. The older generation is dropped as a whole.
#[derive(Default)]
pub(super) struct Departed {
    hasher: RandomState,
    current: HashMap<u64, u64>,
    previous: HashMap<u64, u64>,
    current_since: Option<Instant>,
}

impl Departed {
    pub(super) fn remember(&mut self, client: &str, dial: u64, now: Instant) {
        if dial <= FIRST_DIAL {
            return;
        }
        let age = now - *self.current_since.get_or_insert(now);
        if age >= RETENTION || self.current.len() >= MAX_CLIENTS {
            self.previous = mem::take(&mut self.current);
            self.current_since = Some(now);
        }
        self.current.insert(self.hasher.hash_one(client), dial);
    }

    /// Whether the client has had a stream that is newer than `dial`.
    pub(super) fn had_newer(&self, client: &str, dial: u64) -> bool {
        let key = self.hasher.hash_one(client);
        self.current.get(&key).or_else(|| self.previous.get(&key)).is_some_and(|&last| last > dial)
    }
}

/// For how many clients without a stream they are kept. This bounds the memory to 4 MiB.
const MAX_DEPARTED_CLIENTS: usize = 256;

/// One client's refused requests, oldest first. Each has the dial number of the stream that refused it.
pub(super) type RefusedIds = VecDeque<(MessageId, u64)>;

/// The refusals of the clients that are between two streams, or have left.
#[derive(Default)]
pub(super) struct DepartedRefusals(Vec<(String, RefusedIds)>);

impl DepartedRefusals {
    pub(super) fn keep(&mut self, client: &str, ids: RefusedIds) {
        if !ids.is_empty() {
            if self.0.len() == MAX_DEPARTED_CLIENTS {
                self.0.remove(0);
            }
            self.0.push((client.to_owned(), ids));
        }
    }

    pub(super) fn take(&mut self, client: &str) -> RefusedIds {
        let index = self.0.iter().position(|(name, _)| name == client);
        index.map(|index| self.0.remove(index).1).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_remembered_for_the_retention_and_not_for_ever() {
        let (mut departed, start, step) = (Departed::default(), Instant::now(), RETENTION / 10);
        for number in 0..50 {
            departed.remember(&number.to_string(), 2, start + number * step);
            assert!(
                (number.saturating_sub(10)..=number).all(|recent| departed.had_newer(&recent.to_string(), 1))
            );
        }
        assert!(!departed.had_newer("0", 1) && !departed.had_newer("49", 2));
    }

    #[test]
    fn many_clients_take_bounded_memory() {
        let (mut departed, now) = (Departed::default(), Instant::now());
        (0..3 * MAX_CLIENTS).for_each(|number| departed.remember(&number.to_string(), 2, now));
        assert!(departed.current.len() + departed.previous.len() <= 2 * MAX_CLIENTS);
        assert!(departed.had_newer(&(2 * MAX_CLIENTS - 1).to_string(), 1));
    }
}
