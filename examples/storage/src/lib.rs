//! A replicated key-value store without a leader, built on [gorums]: a program, and a library to start from.
//!
//! A [`Node`] keeps a copy of all keys on its [`Disk`], and repairs itself and the others. A [`Store`] reads from a majority of
//! the members and writes to a majority. Each key is linearizable, even while members join and leave.
//!
//! The README explains how to run it, and what it guarantees.

pub mod backup;
mod collect;
mod disk;
mod founding;
mod grpc;
mod hash;
mod node;
#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
pub mod proto {
    //! What is generated from `proto/registers.proto`.
    include!("../proto/generated/storage.rs");
}
mod relocation;
mod replica;
mod replies;
mod room;
mod spelling;
mod store;
mod tables;

pub use disk::{Disk, DiskError};
pub use node::{Node, Options};
pub use replies::ReplyTimes;
pub use store::{Error, Page, Store};
