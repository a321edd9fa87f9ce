//! Checks whether two logs belong to the same history.
//!
//! Raft normally guarantees that they do, but not if a majority is restored from old copies. That majority
//! forgets committed entries and writes others in their place. It may even reuse a forgotten term, so that
//! different entries get the same id.

use crate::proto::{Fingerprint, command};
use crate::types::{Entry, LogId, Payload, term_of};

/// The parameters of 64-bit FNV-1a. Unlike the standard library's hash, it is stable across releases.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Returns whether the two entries cannot be in the same log. A log has one entry per index, and its terms
/// never decrease.
pub(crate) fn ids_conflict(one: LogId, other: LogId) -> bool {
    let by_term = term_of(one).cmp(&term_of(other));
    by_term.is_ne() && by_term != one.index().cmp(&other.index())
}

/// Finds an entry in `own` that should be identical in both logs, but is not.
///
/// Raft guarantees that two logs match up to any entry with the same id, and up to `committed`, an index that
/// both nodes have committed. `own` and `theirs` each consist of consecutive entries, newest first.
pub(crate) fn find_mismatch(own: &[Fingerprint], theirs: &[Fingerprint], committed: u64) -> Option<LogId> {
    let index = |entry: &Fingerprint| entry.id.map(|id| id.index);
    let pairs = own.iter().filter_map(|own| Some((own, theirs.iter().find(|it| index(it) == index(own))?)));
    let mut settled = pairs.skip_while(|(own, theirs)| own.id != theirs.id && index(own) > Some(committed));
    settled.find(|(own, theirs)| own != theirs)?.0.id.map(Into::into)
}

/// Returns an entry's fingerprint and the number of bytes hashed.
pub(crate) fn fingerprint(entry: &Entry) -> (Fingerprint, usize) {
    let content = content(&entry.payload);
    let hash =
        content.iter().fold(FNV_OFFSET, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME));
    (Fingerprint { id: Some((&entry.log_id).into()), hash }, content.len())
}

/// Serializes the parts of an entry that all releases preserve. Release 0.1.0 drops `Session::opened` when it
/// stores an entry.
fn content(payload: &Payload) -> Vec<u8> {
    let mut bytes = Vec::new();
    match payload {
        Payload::Blank => {}
        Payload::Membership(members) => {
            bytes.extend(members.get_joint_config().iter().flatten().flat_map(|id| id.to_be_bytes()));
            for (id, member) in members.nodes() {
                bytes.extend(id.to_be_bytes().into_iter().chain(member.address.bytes()));
            }
        }
        Payload::Normal(command) => match &command.kind {
            Some(command::Kind::Application(command)) => bytes.extend_from_slice(command),
            Some(command::Kind::Batch(batch)) => {
                for operation in &batch.operations {
                    let session = operation.session.unwrap_or_default();
                    bytes.extend([session.client, session.sequence].into_iter().flat_map(u64::to_be_bytes));
                    if let Some(change) = &operation.change {
                        change.encode(&mut bytes);
                    }
                }
            }
            None => {}
        },
    }

    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{self, Batch, Command, Operation, Put, Session};
    use crate::types::log_id;

    #[test]
    fn ids_conflict_if_term_decreases_or_differs_at_same_index() {
        for (term, index, expected) in [
            (1, 4, false),
            (2, 4, false),
            (3, 4, true),
            (1, 5, true),
            (2, 5, false),
            (3, 5, true),
            (1, 6, true),
            (2, 6, false),
            (3, 6, false),
        ] {
            assert_eq!(ids_conflict(log_id(2, 5), log_id(term, index)), expected, "{term} {index}");
        }
    }

    #[test]
    fn differences_after_last_common_id_and_commit_index_are_ignored() {
        // Builds a sample from `(term, hash)` pairs, starting at index 1.
        let sample = |entries: &[(u64, u64)]| -> Vec<_> {
            let id = |term, at: usize| Some(proto::LogId { term, index: at as u64 + 1 });
            entries
                .iter()
                .enumerate()
                .map(|(at, &(term, hash))| Fingerprint { id: id(term, at), hash })
                .rev()
                .collect()
        };
        let own = sample(&[(1, 10), (1, 11), (3, 0)]);

        for (theirs, committed, expected) in [
            (&[][..], 0, None),
            (&[(1, 10), (1, 11), (3, 0), (3, 12)], 3, None),
            (&[(1, 10), (2, 0), (2, 12)], 1, None),
            (&[(1, 10), (2, 0), (2, 12)], 2, Some(log_id(1, 2))),
            (&[(1, 10), (1, 99)], 0, Some(log_id(1, 2))),
            (&[(1, 10), (2, 11), (3, 0)], 0, Some(log_id(1, 2))),
        ] {
            assert_eq!(find_mismatch(&own, &sample(theirs), committed), expected, "{theirs:?}");
        }
    }

    /// If the hash changed, nodes running different releases would conclude that their logs have diverged.
    #[test]
    fn hash_is_stable_across_releases() {
        for opened in [0, 7] {
            let session = Some(Session { client: 1, sequence: 2, opened });
            let change = Some(Put { key: "k".into(), value: "v".into() }.into());
            let kind = Some(command::Kind::Batch(Batch { operations: vec![Operation { session, change }] }));
            let entry = Entry { log_id: log_id(1, 1), payload: Payload::Normal(Command { kind }) };

            assert_eq!(fingerprint(&entry).0.hash, 0x70e5_ad6d_9f27_d56b);
        }
    }
}
