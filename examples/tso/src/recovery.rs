//! Support for recovering the mark from a single node's directory.

use std::io;

use bytes::Bytes;
use raft::{Application, ApplicationState, Inspection};

use crate::mark::{KEY, Mark, MarkMachine, decode_saved, recover_with_floor};
use crate::timestamp::MAX_PHYSICAL;

/// The highest allowed floor, in milliseconds. It leaves a century's worth of timestamps, because an oracle
/// that runs out of them stops permanently.
const MAX_FLOOR: u64 = MAX_PHYSICAL - 100 * 365 * 24 * 60 * 60 * 1000;

/// A millisecond that a recovered cluster must start above, because the old cluster may have granted
/// timestamps up to it.
///
/// Pass this to [`raft::Storage::recover`] instead of [`MarkMachine`]. It can raise the saved mark, but never
/// lowers it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Floor(u64);

impl Floor {
    /// Creates a floor at `physical` milliseconds since 1970. Returns `None` if too few timestamps would
    /// remain above it.
    pub fn new(physical: u64) -> Option<Self> {
        (physical <= MAX_FLOOR).then_some(Self(physical))
    }

    /// Returns the milliseconds since 1970.
    pub fn physical(self) -> u64 {
        self.0
    }
}

impl Application for Floor {
    fn apply(&self, state: &mut ApplicationState<'_, '_>, command: Bytes) -> io::Result<Bytes> {
        MarkMachine.apply(state, command)
    }

    fn data_format(&self) -> Option<&'static str> {
        MarkMachine.data_format()
    }

    fn is_write(&self, command: &[u8]) -> bool {
        MarkMachine.is_write(command)
    }

    fn recover(&self, state: &mut ApplicationState<'_, '_>) -> io::Result<()> {
        recover_with_floor(state, self.0)
    }
}

impl Mark {
    /// Returns the last mark, if any, in a directory that was [inspected](raft::Storage::inspect) with
    /// [`MarkMachine`].
    ///
    /// # Errors
    ///
    /// Fails if the mark is corrupt or the disk cannot be read.
    pub fn saved_in(directory: &Inspection) -> io::Result<Option<Self>> {
        decode_saved(directory.application_value(KEY)?)
    }
}
