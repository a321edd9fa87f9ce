//! Applies store operations to the state. This must be deterministic, because every node applies the same
//! operations in the same order.

use std::io;

use bytes::Bytes;
use gorums::ClusterId;
use prost::Message;
use redb::ReadableTable;

use crate::cluster_id::{self, Assignment};
use crate::proto::{
    CompareAndSwap, Operation, Outcome, Session, SessionLost, SessionRecord, Written, operation, outcome,
};
use crate::storage::state_tables::{Origin, StateTables};

/// The maximum number of sessions to keep. Beyond this, the least recently used session expires.
const MAX_SESSIONS: u64 = 10_000;

const REVISION: &[u8] = b"revision";
const SESSION_COUNT: &[u8] = b"sessions";
/// The key of a counter that holds a log index. Every session that has expired was opened before that index.
const FORGOTTEN: &[u8] = b"forgotten";

/// A change to the store, as reported to watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) revision: u64,
    pub(crate) key: Bytes,
    /// The new value, or `None` if the key was deleted.
    pub(crate) value: Option<Bytes>,
}

impl StateTables<'_> {
    /// Executes an operation from the entry at `index`, unless its session shows that it has already been
    /// executed.
    pub(crate) fn execute(
        &mut self,
        index: u64,
        operation: Operation,
        changes: &mut Vec<Change>,
    ) -> io::Result<Outcome> {
        if let Some(assignment) = Assignment::of(&operation) {
            return self.assign(assignment).map(|()| written(Written::default()));
        }
        let Some(change) = operation.change else { return Ok(written(Written::default())) };
        let Some(session) = operation.session else { return Ok(written(self.change(change, changes)?)) };

        let record = self.session(session.client)?;
        match record {
            Some(record) if record.sequence == session.sequence => {
                return Ok(written(record.reply.unwrap_or_default()));
            }
            Some(record) if record.sequence > session.sequence => return Ok(lost()),
            // The session has expired, or cannot be distinguished from an expired one, so this operation may
            // be a duplicate.
            None if session.sequence != 1 || !self.may_be_new(index, &session)? => return Ok(lost()),
            _ => {}
        }

        let reply = self.change(change, changes)?;
        self.remember(index, session, record.map(|record| record.used), reply.clone())?;
        Ok(written(reply))
    }

    /// Replaces the cluster id without changing the revision.
    pub(crate) fn reassign(&mut self, id: ClusterId) -> io::Result<()> {
        self.store.remove(&cluster_id::KEY[..]).map_err(io::Error::other)?;
        self.assign(Assignment { id, takes_revision: false })
    }

    /// Sets the cluster id, unless there already is one. Watchers are not notified.
    fn assign(&mut self, assignment: Assignment) -> io::Result<()> {
        if self.value(&cluster_id::KEY)?.is_some() {
            return Ok(());
        }

        let before = self.revision()?;
        self.set(Bytes::from_static(&cluster_id::KEY), Some(assignment.value()), &mut Vec::new())?;
        if assignment.takes_revision { Ok(()) } else { self.set_counter(REVISION, before) }
    }

    fn change(&mut self, change: operation::Change, changes: &mut Vec<Change>) -> io::Result<Written> {
        match change {
            operation::Change::Put(put) => {
                let revision = self.set(put.key, Some(put.value), changes)?;
                Ok(Written { revision, done: true, found: None })
            }
            operation::Change::Delete(delete) => {
                if self.value(&delete.key)?.is_none() {
                    return Ok(Written { revision: self.revision()?, done: false, found: None });
                }
                let revision = self.set(delete.key, None, changes)?;
                Ok(Written { revision, done: true, found: None })
            }
            operation::Change::CompareAndSwap(CompareAndSwap { key, expected, value }) => {
                let found = self.value(&key)?;
                if found != expected {
                    return Ok(Written { revision: self.revision()?, done: false, found });
                }
                let revision = self.set(key, value, changes)?;
                Ok(Written { revision, done: true, found: None })
            }
        }
    }

    fn set(&mut self, key: Bytes, value: Option<Bytes>, changes: &mut Vec<Change>) -> io::Result<u64> {
        let revision = self.revision()? + 1;
        self.set_counter(REVISION, revision)?;

        match &value {
            Some(value) => {
                let row = [&revision.to_be_bytes()[..], value].concat();
                self.store.insert(&key[..], &row[..]).map_err(io::Error::other)?;
            }
            None => {
                self.store.remove(&key[..]).map_err(io::Error::other)?;
            }
        }

        changes.push(Change { revision, key, value });
        Ok(revision)
    }

    fn value(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let row = self.store.get(key).map_err(io::Error::other)?;
        row.map(|row| split(row.value()).map(|(_, value)| value)).transpose()
    }

    pub(crate) fn revision(&self) -> io::Result<u64> {
        self.counter(REVISION)
    }

    fn counter(&self, name: &[u8]) -> io::Result<u64> {
        let value = self.counters.get(name).map_err(io::Error::other)?;
        value.map_or(Ok(0), |value| number(value.value()))
    }

    fn set_counter(&mut self, name: &[u8], value: u64) -> io::Result<()> {
        self.counters.insert(name, &value.to_be_bytes()[..]).map(drop).map_err(io::Error::other)
    }

    /// Returns whether an unknown session was opened after all expired sessions and before the entry at
    /// `index`.
    fn may_be_new(&self, index: u64, session: &Session) -> io::Result<bool> {
        if session.opened == 0 && self.origin == Origin::Format1 {
            return Ok(true);
        }
        Ok((self.counter(FORGOTTEN)?..index).contains(&session.opened))
    }

    fn session(&self, client: u64) -> io::Result<Option<SessionRecord>> {
        let record = self.sessions.get(&client.to_be_bytes()[..]).map_err(io::Error::other)?;
        record.map(|record| SessionRecord::decode(record.value()).map_err(io::Error::other)).transpose()
    }

    fn remember(
        &mut self,
        index: u64,
        session: Session,
        last_used: Option<u64>,
        reply: Written,
    ) -> io::Result<()> {
        let Session { client, sequence, opened } = session;
        match last_used {
            Some(used) => {
                self.sessions_by_use.remove(&by_use(used, client)[..]).map_err(io::Error::other)?;
            }
            None => self.make_room()?,
        }

        let record = SessionRecord { sequence, used: index, reply: Some(reply), opened }.encode_to_vec();
        self.sessions.insert(&client.to_be_bytes()[..], &record[..]).map_err(io::Error::other)?;
        self.sessions_by_use.insert(&by_use(index, client)[..], &[][..]).map(drop).map_err(io::Error::other)
    }

    /// Counts a new session, evicting the least recently used one if there are too many.
    fn make_room(&mut self) -> io::Result<()> {
        let count = self.counter(SESSION_COUNT)?;
        if count < MAX_SESSIONS {
            return self.set_counter(SESSION_COUNT, count + 1);
        }

        let oldest = self.sessions_by_use.pop_first().map_err(io::Error::other)?;
        let Some(client) = oldest.map(|(key, _)| key.value()[8..].to_vec()) else { return Ok(()) };
        let record = self.sessions.remove(&client[..]).map_err(io::Error::other)?;
        let record = record.map(|record| SessionRecord::decode(record.value())).transpose();
        let opened = record.map_err(io::Error::other)?.map_or(0, |record| record.opened);

        if opened == 0 && self.origin != Origin::Format2 {
            return Ok(());
        }
        self.set_counter(FORGOTTEN, self.counter(FORGOTTEN)?.max(opened + 1))
    }
}

fn by_use(used: u64, client: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&used.to_be_bytes());
    key[8..].copy_from_slice(&client.to_be_bytes());
    key
}

fn number(bytes: &[u8]) -> io::Result<u64> {
    bytes.try_into().map(u64::from_be_bytes).map_err(io::Error::other)
}

/// Splits a row of the store into its revision and value.
pub(crate) fn split(row: &[u8]) -> io::Result<(u64, Bytes)> {
    let (revision, value) =
        row.split_at_checked(8).ok_or_else(|| io::Error::other("a stored value has no revision"))?;
    Ok((number(revision)?, Bytes::copy_from_slice(value)))
}

fn written(written: Written) -> Outcome {
    Outcome { result: Some(outcome::Result::Written(written)) }
}

fn lost() -> Outcome {
    Outcome { result: Some(outcome::Result::SessionLost(SessionLost {})) }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use redb::Database;
    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::proto::{Delete, Put};
    use crate::storage::state_tables;

    /// A test state machine that executes each operation in a separate entry.
    struct Machine {
        database: Database,
        index: u64,
        opened: HashMap<u64, u64>,
        changes: Vec<Change>,
    }

    impl Machine {
        fn new() -> Self {
            let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
            // Entry 0 holds the initial membership, and entry 1 starts the first term.
            Self { database, index: 1, opened: HashMap::new(), changes: Vec::new() }
        }

        fn execute(&mut self, session: Option<(u64, u64)>, change: operation::Change) -> Option<Written> {
            self.index += 1;
            // Treat each session as having been opened just before its first operation.
            let session = session.map(|(client, sequence)| {
                let opened = *self.opened.entry(client).or_insert(self.index - 1);
                Session { client, sequence, opened }
            });

            let operation = Operation { session, change: Some(change) };
            let outcome = state_tables::write(&self.database, false, |transaction| {
                StateTables::open(transaction, Origin::Format3)?.execute(
                    self.index,
                    operation,
                    &mut self.changes,
                )
            });

            match outcome.unwrap().result.unwrap() {
                outcome::Result::Written(written) => Some(written),
                outcome::Result::SessionLost(_) => None,
            }
        }
    }

    fn put(key: &'static str, value: &'static str) -> operation::Change {
        Put { key: key.into(), value: value.into() }.into()
    }

    fn swap(
        key: &'static str,
        expected: Option<&'static str>,
        value: Option<&'static str>,
    ) -> operation::Change {
        let bytes = |text: &'static str| Bytes::from(text);
        CompareAndSwap { key: key.into(), expected: expected.map(bytes), value: value.map(bytes) }.into()
    }

    /// Returns the result of a write that took effect at `revision`.
    #[allow(clippy::unnecessary_wraps)] // Matches the return type of `Machine::execute`.
    fn done(revision: u64) -> Option<Written> {
        Some(Written { revision, done: true, found: None })
    }

    #[test]
    fn put_delete_and_swap_update_value_and_revision() {
        let mut machine = Machine::new();
        let refused = |revision, found: Option<&'static str>| {
            Some(Written { revision, done: false, found: found.map(Bytes::from) })
        };

        assert_eq!(machine.execute(None, Delete { key: "k".into() }.into()), refused(0, None));
        assert_eq!(machine.execute(None, swap("k", Some("a"), Some("b"))), refused(0, None));
        assert_eq!(machine.execute(None, swap("k", None, Some("a"))), done(1));
        assert_eq!(machine.execute(None, swap("k", None, Some("b"))), refused(1, Some("a")));
        assert_eq!(machine.execute(None, swap("k", Some("a"), Some("b"))), done(2));
        assert_eq!(machine.execute(None, swap("k", Some("b"), None)), done(3));
        assert_eq!(machine.execute(None, put("k", "c")), done(4));
        assert_eq!(machine.execute(None, Delete { key: "k".into() }.into()), done(5));

        let values: Vec<_> = machine.changes.iter().map(|change| change.value.as_deref()).collect();
        assert_eq!(values, [Some(&b"a"[..]), Some(b"b"), None, Some(b"c"), None]);
    }

    #[test]
    fn first_cluster_id_wins_and_is_hidden_from_watchers() {
        for takes_revision in [false, true] {
            let mut machine = Machine::new();
            let swap = |expected, value| {
                CompareAndSwap { key: Bytes::from_static(&cluster_id::KEY), expected, value }.into()
            };
            let values = [1, 2].map(|byte| {
                Assignment { id: gorums::ClusterId::from_bytes([byte; 16]), takes_revision }.value()
            });

            for value in &values {
                machine.execute(None, swap(None, Some(value.clone())));
            }

            let read = machine.execute(None, swap(None, None)).unwrap();
            assert_eq!(read.found.as_ref(), Some(&values[0]));
            assert_eq!(read.revision, u64::from(takes_revision));
            assert_eq!(machine.changes, []);
        }
    }

    #[test]
    fn resent_write_is_executed_once() {
        let mut machine = Machine::new();
        assert_eq!(machine.execute(Some((7, 1)), put("k", "a")), done(1));
        assert_eq!(machine.execute(Some((7, 1)), put("k", "a")), done(1));
        assert_eq!(machine.execute(Some((7, 2)), swap("k", Some("a"), Some("b"))), done(2));
        assert_eq!(machine.execute(Some((7, 2)), swap("k", Some("a"), Some("b"))), done(2));

        assert_eq!(machine.execute(Some((7, 1)), put("k", "late")), None, "stale sequence number");
        assert_eq!(machine.execute(Some((8, 2)), put("k", "forgotten")), None, "unknown session");
        assert_eq!(machine.changes.len(), 2);
    }

    #[test]
    fn least_recently_used_session_expires() {
        let mut machine = Machine::new();
        machine.execute(Some((1, 1)), put("k", "a"));
        machine.execute(Some((2, 1)), put("k", "b"));
        for client in 10..10 + MAX_SESSIONS - 2 {
            machine.execute(Some((client, 1)), put("k", "c"));
        }

        assert!(machine.execute(Some((1, 2)), put("k", "d")).is_some(), "no session should have expired yet");

        machine.execute(Some((99_999, 1)), put("k", "e"));
        assert_eq!(machine.execute(Some((2, 2)), put("k", "f")), None, "session 2 should have expired");
        assert!(machine.execute(Some((1, 3)), put("k", "g")).is_some());
    }

    #[test]
    fn replay_of_unopened_sessions_depends_on_original_data_format() {
        for (origin, forgotten, executed) in [
            (Origin::Format1, 0, true),
            (Origin::Format1, 1, true),
            (Origin::Format2, 0, false),
            (Origin::Format3, 0, true),
            (Origin::Format3, 1, false),
        ] {
            let outcome = state_tables::write(&Machine::new().database, false, |transaction| {
                let mut tables = StateTables::open(transaction, origin)?;
                tables.set_counter(SESSION_COUNT, MAX_SESSIONS - 1)?;
                let mut write = |client, opened| {
                    let session = Some(Session { client, sequence: 1, opened });
                    tables.execute(
                        client,
                        Operation { session, change: Some(put("k", "v")) },
                        &mut Vec::new(),
                    )
                };

                write(2, forgotten)?;
                write(3, 0)?;
                write(4, 0)
            });

            assert_eq!(outcome.unwrap() != lost(), executed, "{origin:?}, {forgotten}");
        }
    }

    /// A session's first write is resent after the session has expired. This is the usual case for a program
    /// that makes only one write.
    #[test]
    fn rejects_first_write_of_expired_session() {
        let mut machine = Machine::new();
        assert_eq!(machine.execute(Some((1, 1)), put("k", "old")), done(1));
        for client in 10..10 + MAX_SESSIONS {
            assert!(machine.execute(Some((client, 1)), put("k", "new")).is_some(), "{client} is new");
        }

        assert_eq!(machine.execute(Some((1, 1)), put("k", "old")), None);
        assert!(
            machine.execute(Some((2, 1)), put("k", "newer")).is_some(),
            "a new session should be accepted"
        );

        machine.opened.insert(3, u64::MAX);
        assert_eq!(machine.execute(Some((3, 1)), put("k", "k")), None, "no leader opened this session");
    }
}
