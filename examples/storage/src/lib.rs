//! A leaderless replicated key-value store built on [gorums]. It is both a program and a library that you can
//! build on.
//!
//! A [`Node`] keeps a copy of all keys on its [`Disk`], and repairs itself and its peers. A [`Store`] reads
//! from and writes to a majority of the members. Each key is linearizable, even while members join and leave.
//!
//! The README explains how to run the store, and what it guarantees.

pub mod backup;
mod collect;
mod disk;
mod founding;
mod grpc;
mod hash;
mod node;
#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
pub mod proto {
    //! Code generated from `proto/registers.proto`.
    include!("../proto/generated/storage.rs");
}
mod cluster_id_upgrade;
mod page;
mod relocation;
mod replica;
mod replies;
mod store;
mod tables;

pub use disk::{Disk, DiskError};
pub use node::{Node, Options};
pub use replies::ReplyTimes;
pub use store::{Error, Page, Store};
