//! A replicated key-value store on Raft whose leader can be trusted, built on [gorums] and [openraft]: as a program, and as
//! a library to layer a service on.
//!
//! A [`Node`] is a member of the cluster: the engine on a [`Storage`], and what surrounds it. Its services are served by a
//! gorums server, beside those of the application, which may have a state machine in the same log ([`Application`]), work
//! that only the leader does ([`Node::on_leadership`]), and reads that are as fresh as asked ([`Node::linearize`]). A
//! [`Client`] finds the leader and writes exactly once. Every [`Error`] has a class, which says what to do about it.
//!
//! The README tells how it works, and why.

mod as_protobuf;
mod chance;
mod client;
mod cluster_id;
mod compat;
mod convert;
pub mod details;
mod error;
mod history;
mod network;
mod node;
mod options;
mod pages;
#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
pub mod proto;
mod role;
mod sessions;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;
mod types;

pub use client::{
    Client, ClientBuilder, ClusterBinding, Replacement, UnfinishedChange, Watch, WatchedChange,
};
#[doc(hidden)]
#[allow(deprecated, reason = "only its users are to be warned")]
pub use compat::program;
pub use convert::Malformed;
pub use error::Error;
pub use node::{
    CircuitBreaker, Leader, LeaderContext, Leadership, Node, Pass, Refused, RetryBudget, Verdict, Write,
};
pub use options::{Defect, Options};
pub use pages::{Extras, pages};
pub use proto::Consistency;
pub use storage::{Application, ApplicationState, Inspection, NoApplication, Recovered, Storage};
pub use types::Id;
