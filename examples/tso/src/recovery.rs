//! The mark of a cluster that is recovered from one directory.

use std::io;

use bytes::Bytes;
use raft::{Application, ApplicationState, Inspection};

use crate::mark::{KEY, Mark, MarkMachine, decode_saved, recover_with_floor};
use crate::timestamp::MAX_PHYSICAL;

/// The highest floor, in milliseconds. It leaves a century of timestamps; an oracle stops for good when they are used up.
const MAX_FLOOR: u64 = MAX_PHYSICAL - 100 * 365 * 24 * 60 * 60 * 1000;

/// A millisecond above which a recovered cluster has to start, because the old cluster may have granted it.
///
/// Pass it to [`raft::Storage::recover`] in the place of [`MarkMachine`]. It raises the saved mark, and never lowers it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Floor(u64);

impl Floor {
    /// A floor at so many milliseconds since 1970. `None` if too few timestamps would be left above it.
    pub fn new(physical: u64) -> Option<Self> {
        (physical <= MAX_FLOOR).then_some(Self(physical))
    }

    /// The milliseconds since 1970.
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
    /// The last mark of a directory that was [inspected](raft::Storage::inspect) with [`MarkMachine`], if it has one.
    ///
    /// # Errors
    ///
    /// The mark is damaged, or the disk cannot be read.
    pub fn saved_in(directory: &Inspection) -> io::Result<Option<Self>> {
        decode_saved(directory.application_value(KEY)?)
    }
}
