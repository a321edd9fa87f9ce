//! Command-line options and startup steps shared by the Raft-based programs, `raft` and `tso`.

mod connection;
mod error;
mod recover;
pub mod serve;

pub use self::connection::Connection;
pub use self::error::SetupError;
pub use self::recover::RecoverOptions;
