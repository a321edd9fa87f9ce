//! The high-water mark in the replicated log, which bounds the granted timestamps and records the term of the
//! leader that set it.

use std::io;

use bytes::Bytes;
use raft::{Application, ApplicationState};

/// The mark's key in the application state.
pub(crate) const KEY: &[u8] = b"tso/mark";

/// The special epoch for a mark that was recovered from another cluster. That cluster may have granted
/// timestamps beyond the mark. No leader ever has this term.
pub(crate) const RECOVERED: u64 = 0;

/// The limit up to which a leader may grant timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The leader's term.
    pub epoch: u64,
    /// The last millisecond in which timestamps may be granted.
    pub physical: u64,
}

impl Mark {
    pub(crate) fn encode(self) -> Bytes {
        [self.epoch.to_be_bytes(), self.physical.to_be_bytes()].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let (epoch, physical) = bytes.split_at_checked(8)?;
        Some(Self { epoch: number(epoch)?, physical: number(physical)? })
    }
}

/// The outcome of a command to raise the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Raised {
    /// The mark was set, or the same leader had already set a higher one.
    Done,
    /// A leader with this later term has already set the mark.
    Fenced(u64),
    /// A new leader proposed a mark that is not above its predecessor's, which means that its fence is
    /// broken.
    Backwards,
    /// The command or the stored mark cannot be decoded.
    Malformed,
}

impl Raised {
    fn encode(self) -> Bytes {
        let (kind, epoch) = match self {
            Self::Done => (0, 0),
            Self::Fenced(epoch) => (1, epoch),
            Self::Backwards => (2, 0),
            Self::Malformed => (3, 0),
        };
        [&[kind][..], &u64::to_be_bytes(epoch)].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        match bytes.split_first() {
            Some((0, _)) => Self::Done,
            Some((1, epoch)) => {
                epoch.try_into().map_or(Self::Malformed, |epoch| Self::Fenced(u64::from_be_bytes(epoch)))
            }
            Some((2, _)) => Self::Backwards,
            _ => Self::Malformed,
        }
    }
}

/// The state machine that stores the mark in a [`raft::Node`]. The mark never decreases, and only the newest
/// leader can raise it.
#[derive(Clone, Copy, Debug, Default)]
pub struct MarkMachine;

impl Application for MarkMachine {
    fn apply(&self, state: &mut ApplicationState<'_, '_>, command: Bytes) -> io::Result<Bytes> {
        let Some(new) = Mark::decode(&command) else { return Ok(Raised::Malformed.encode()) };
        let old = match state.get(KEY)? {
            Some(bytes) => match Mark::decode(&bytes) {
                Some(old) => Some(old),
                // A corrupt mark must not be mistaken for a missing one.
                None => return Ok(Raised::Malformed.encode()),
            },
            None => None,
        };

        let (raised, kept) = raise(old, new);
        if Some(kept) != old {
            state.put(KEY, &kept.encode())?;
        }
        Ok(raised.encode())
    }

    fn data_format(&self) -> Option<&'static str> {
        Some("tso")
    }

    /// Returns false, because the leader raises the mark even when there are no clients. A mark counts as a
    /// write only once timestamps have been granted from the window that it reserves.
    fn is_write(&self, _: &[u8]) -> bool {
        false
    }

    fn recover(&self, state: &mut ApplicationState<'_, '_>) -> io::Result<()> {
        recover_with_floor(state, 0)
    }
}

/// Sets the saved mark's epoch to `RECOVERED`, and raises the mark to at least `floor` milliseconds.
pub(crate) fn recover_with_floor(state: &mut ApplicationState<'_, '_>, floor: u64) -> io::Result<()> {
    let saved = decode_saved(state.get(KEY)?)?.map_or(0, |mark| mark.physical);
    state.put(KEY, &Mark { epoch: RECOVERED, physical: saved.max(floor) }.encode())
}

pub(crate) fn decode_saved(saved: Option<Bytes>) -> io::Result<Option<Mark>> {
    let damaged = || io::Error::other("the stored high-water mark is damaged");
    saved.map(|bytes| Mark::decode(&bytes).ok_or_else(damaged)).transpose()
}

/// Applies a leader's proposed mark, and returns the outcome and the mark to store.
fn raise(old: Option<Mark>, new: Mark) -> (Raised, Mark) {
    match old {
        Some(old) if old.epoch > new.epoch => (Raised::Fenced(old.epoch), old),
        // The same leader may have resent the command, or its commands may have been reordered.
        Some(old) if old.epoch == new.epoch => {
            (Raised::Done, Mark { physical: old.physical.max(new.physical), ..new })
        }
        Some(old) if old.physical >= new.physical => (Raised::Backwards, old),
        _ => (Raised::Done, new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newest_leader_raises_mark() {
        let mark = |epoch, physical| Mark { epoch, physical };
        for (old, new, expected) in [
            (None, mark(1, 0), (Raised::Done, mark(1, 0))),
            (Some(mark(1, 10)), mark(1, 20), (Raised::Done, mark(1, 20))),
            (Some(mark(1, 10)), mark(1, 5), (Raised::Done, mark(1, 10))),
            (Some(mark(1, 10)), mark(2, 11), (Raised::Done, mark(2, 11))),
            (Some(mark(1, 10)), mark(2, 10), (Raised::Backwards, mark(1, 10))),
            (Some(mark(2, 10)), mark(1, 99), (Raised::Fenced(2), mark(2, 10))),
        ] {
            assert_eq!(raise(old, new), expected, "{old:?} {new:?}");
        }
    }

    #[test]
    fn marks_and_outcomes_round_trip() {
        let mark = Mark { epoch: 3, physical: 1 << 40 };
        assert_eq!(Mark::decode(&mark.encode()), Some(mark));
        assert_eq!(Mark::decode(b"short"), None);

        for raised in [Raised::Done, Raised::Fenced(9), Raised::Backwards, Raised::Malformed] {
            assert_eq!(Raised::decode(&raised.encode()), raised);
        }
        assert_eq!(Raised::decode(b""), Raised::Malformed);
    }
}
