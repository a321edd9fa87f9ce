//! Why a call, a configuration or a server has failed.
//!
//! A call to one node fails with a [`NodeError`]. A call to several fails with a [`QuorumError`], which has the errors of its nodes.
//! Their [`ErrorClass`] says whether to try again, and [`NodeError::is_ambiguous`] whether the request may have taken effect.
//!
//! A handler fails with a [`Status`], as in gRPC, or with a [`ServiceError`] of your own, which its caller gets back typed.
//!
//! Builders fail with a [`ConfigError`], a [`ServerError`] or a [`SystemError`].

#[doc(no_inline)]
pub use crate::{Code, NodeError, QuorumError, Status};

pub use gorums_core::{
    ConfigError, ErrorClass, InvalidClusterId, InvalidNodeId, LeftBehind, NodeErrorKind, QuorumErrorKind,
    ServerError, ServiceError, SystemError,
};
