//! A demo server's in-memory key-value map.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

use prost_types::Timestamp;

use crate::cli::demo::proto::{ReadResponse, WriteRequest, WriteResponse};

/// Maps each key to its value and the time at which it was written.
#[derive(Debug, Default)]
pub(crate) struct Store {
    values: Mutex<HashMap<String, Versioned>>,
}

#[derive(Debug)]
struct Versioned {
    value: String,
    version: Version,
}

impl Store {
    /// Returns the value of a key.
    pub(crate) fn read(&self, key: &str) -> ReadResponse {
        match self.values().get(key) {
            None => ReadResponse::default(),
            Some(Versioned { value, version: (seconds, nanos) }) => {
                let time = Timestamp { seconds: *seconds, nanos: *nanos };
                ReadResponse { ok: true, value: value.clone(), time: Some(time) }
            }
        }
    }

    /// Stores a value, unless there is a newer one.
    pub(crate) fn write(&self, request: WriteRequest) -> WriteResponse {
        let version = version(request.time);
        let new = match self.values().entry(request.key) {
            Entry::Occupied(present) if present.get().version > version => false,
            entry => {
                entry.insert_entry(Versioned { value: request.value, version });
                true
            }
        };
        WriteResponse { new }
    }

    fn values(&self) -> MutexGuard<'_, HashMap<String, Versioned>> {
        // The map is consistent at every point where a thread could panic.
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The time of a write, in seconds and nanoseconds since 1970. The newest write wins.
pub(crate) type Version = (i64, i32);

/// Converts a message's timestamp to a version. As in Go, a missing timestamp means the Unix epoch.
pub(crate) fn version(time: Option<Timestamp>) -> Version {
    let mut time = time.unwrap_or_default();
    // Peers may send out-of-range nanoseconds.
    time.normalize();
    (time.seconds, time.nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(store: &Store, value: &str, seconds: i64, nanos: i32) -> bool {
        let time = Some(Timestamp { seconds, nanos });
        store.write(WriteRequest { key: "k".into(), value: value.into(), time }).new
    }

    #[test]
    fn newest_write_wins() {
        let store = Store::default();
        assert!(!store.read("k").ok);

        assert!(write(&store, "first", 10, 5));
        assert!(!write(&store, "older", 10, 4));
        assert!(!write(&store, "much older", 9, 999_999_999));
        assert_eq!(store.read("k").value, "first");

        assert!(write(&store, "as old", 10, 5));
        assert!(write(&store, "newer", 11, 0));
        let reply = store.read("k");
        assert!(reply.ok);
        assert_eq!(reply.value, "newer");
        assert_eq!(reply.time, Some(Timestamp { seconds: 11, nanos: 0 }));
    }

    #[test]
    fn write_without_timestamp_loses_to_later_writes() {
        let store = Store::default();
        assert!(store.write(WriteRequest { key: "k".into(), value: "v".into(), time: None }).new);
        assert!(write(&store, "timed", 0, 1));
        assert!(!store.write(WriteRequest { key: "k".into(), value: "v".into(), time: None }).new);
    }

    #[test]
    fn out_of_range_nanoseconds_are_normalized() {
        let store = Store::default();
        assert!(write(&store, "two seconds", 0, 2_000_000_000));
        assert!(!write(&store, "one", 1, 999_999_999));
        assert!(write(&store, "the end of time", i64::MAX, i32::MAX));
        assert!(!write(&store, "before time", i64::MIN, i32::MIN));
    }
}
