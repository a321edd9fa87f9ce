//! Remembers the last dial number and the rejected requests of clients whose streams have all ended. The
//! caller supplies the current time.
//!
//! An older stream may still be in transit, delayed by a proxy. Its requests must not run after a newer
//! stream's requests.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use crate::id::MessageId;

/// The minimum time for which a client is remembered. This is several times longer than common proxy
/// timeouts.
const RETENTION: Duration = Duration::from_mins(10);
/// A client may be forgotten sooner if this many others depart after it. This bounds memory use to about 2
/// MiB.
const MAX_CLIENTS: usize = 50_000;
/// The dial number of a client's first stream. No stream can be older, so a client that departs with this
/// number need not be remembered.
const FIRST_DIAL: u64 = 1;

/// Two generations of dial numbers, indexed by a keyed hash of the client's name. The older generation is
/// dropped all at once.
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

    /// Whether the client has already opened a stream that is newer than `dial`.
    pub(super) fn had_newer(&self, client: &str, dial: u64) -> bool {
        let key = self.hasher.hash_one(client);
        self.current.get(&key).or_else(|| self.previous.get(&key)).is_some_and(|&last| last > dial)
    }
}

/// The maximum number of departed clients whose rejections are kept. This bounds memory use to 4 MiB.
const MAX_DEPARTED_CLIENTS: usize = 256;

/// One client's rejected requests, oldest first, each with the dial number of the stream that rejected it.
pub(super) type RefusedIds = VecDeque<(MessageId, u64)>;

/// The rejected requests of clients that are reconnecting or have left.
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
        index.map_or_default(|index| self.0.remove(index).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_remembered_for_retention_period_then_forgotten() {
        let mut departed = Departed::default();
        let start = Instant::now();
        let step = RETENTION / 10;

        for number in 0..50 {
            departed.remember(&number.to_string(), 2, start + number * step);
            assert!(
                (number.saturating_sub(10)..=number).all(|recent| departed.had_newer(&recent.to_string(), 1))
            );
        }

        assert!(!departed.had_newer("0", 1));
        assert!(!departed.had_newer("49", 2));
    }

    #[test]
    fn memory_is_bounded_with_many_clients() {
        let mut departed = Departed::default();
        let now = Instant::now();

        for number in 0..3 * MAX_CLIENTS {
            departed.remember(&number.to_string(), 2, now);
        }

        assert!(departed.current.len() + departed.previous.len() <= 2 * MAX_CLIENTS);
        assert!(departed.had_newer(&(2 * MAX_CLIENTS - 1).to_string(), 1));
    }
}
