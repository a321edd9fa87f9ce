//! Code that the example programs share: databases on disk, options, TLS, HTTP for health and metrics, processes and shutdown.
//!
//! The programs exit with 0 on success, 1 on failure, 2 on an invalid command line, and 3 if a change failed but may still
//! take effect.

pub mod addresses;
pub mod database;
pub mod descriptors;
mod directory;
pub mod format;
pub mod http;
pub mod load;
pub mod monitor;
pub mod options;
pub mod output;
pub mod processes;
pub mod terminate;
#[cfg(feature = "testing")]
pub mod testing;
mod tls;

pub use directory::Directory;
pub use tls::{Tls, TlsOptions};
