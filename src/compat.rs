//! Deprecated names of earlier releases.
//!
//! They keep working, and each names its replacement.
#![allow(deprecated, reason = "it lists the deprecated names")]

pub use gorums_core::{
    Decide, DecideFuture, Priority, QueueLimits, QuorumFunctionFuture, Reach, ReachWith, StagedCall,
    StagedDecideFuture, StagedFunctionFuture, StagedFuture,
};
