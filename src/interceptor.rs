//! Code that runs around handlers or calls, such as access checks and logs.
//!
//! At a server, an [`Interceptor`] gets each request as a [`ServerCall`]. It refuses the request, or passes it on to [`Next`]. Add it
//! with [`ServerBuilder::interceptor`](crate::ServerBuilder::interceptor). The module [`observability`](crate::observability) has interceptors for spans and metrics.
//!
//! At a caller, a [`CallInterceptor`] sees the request for each node, and each reply. Add it to a call with
//! [`QuorumCall::intercept`](crate::QuorumCall::intercept).

pub use gorums_core::{CallInterceptor, Interceptor, Next, NodeRequest, Reply, ServerCall};
