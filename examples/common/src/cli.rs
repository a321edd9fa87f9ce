//! Command-line options and startup steps shared by the programs.

mod connection;
mod error;
mod exposure;
mod recover;

pub use self::connection::Connection;
pub use self::error::SetupError;
pub use self::exposure::{Exposure, ListenAddress};
pub use self::recover::RecoverOptions;
