//! Errors from calls, configurations and servers.
//!
//! A call to one node fails with a [`NodeError`]. A call to several nodes fails with a [`QuorumError`], which
//! contains the per-node errors. Their [`ErrorClass`] tells you whether to retry, and
//! [`NodeError::is_ambiguous`] whether the request may have taken effect.
//!
//! A handler fails with a [`Status`], as in gRPC, or with your own [`ServiceError`], which the caller
//! receives as a typed error.
//!
//! Builders fail with a [`ConfigError`], a [`ServerError`] or a [`SystemError`]. A graceful stop reports
//! unfinished work as a [`DrainError`].
//!
//! Many messages end with [`Advice`] on which method or setting to use. An application can replace it with
//! advice for its operators.

#[doc(no_inline)]
pub use crate::{Code, NodeError, QuorumError, Status};

pub use gorums_core::{
    Advice, ConfigError, DrainError, ErrorClass, IntoForwardedStatus, InvalidClusterId, InvalidNodeId,
    LeftBehind, NodeErrorKind, QuorumErrorKind, ServerError, ServiceError, SystemError,
};
