//! Code that runs around handlers or calls, such as access checks and logging.
//!
//! On the server, an [`Interceptor`] receives each request as a [`ServerCall`]. It either rejects the request
//! or passes it to [`Next`]. Add it with [`ServerBuilder::interceptor`](crate::ServerBuilder::interceptor).
//! The [`observability`](crate::observability) module provides interceptors for spans and metrics.
//!
//! On the client, a [`CallInterceptor`] sees the request for each node, and each reply. Add it to a call with
//! [`QuorumCall::intercept`](crate::QuorumCall::intercept).

pub use gorums_core::{CallInterceptor, Interceptor, Next, NodeRequest, Reply, ServerCall};
