//! Tests adapted from DRPC. The originals run many streams on one connection; these run many concurrent calls
//! on one connection.
//!
//! The test names cited here are from `internal/integration` in Cockroach Labs' fork of DRPC, since upstream
//! DRPC runs only one stream at a time. A [talk](crate::common::talk) stands in for a bidirectional stream.

mod cancel;
mod load;
mod shutdown;
