//! Deprecated names from earlier releases, forwarded to the current API. Nothing else in this crate uses
//! them.
//!
//! These names are tested by the programs in `tests/frozen`.
#![allow(deprecated, reason = "the forwards name one another")]

use std::error::Error;
use std::io;
use std::ops::Deref;
use std::sync::Arc;

use futures_util::Stream;
use tokio::net::TcpListener;

use crate::call::Choice;
use crate::configuration::{Chosen, Sealed};
use crate::{
    BoundServer, BoundSystem, CallOptions, Configuration, ConfigurationBuilder, Decided, FunctionRule,
    Incoming, Methods, Multicast, NodeExt, QuorumCall, QuorumConfiguration, QuorumFuture, QuorumTarget, Rpc,
    ServerBuilder, StreamingCall, SystemBuilder, SystemError, Undecided, Unicast,
};

/// The future returned by a call with a rule.
#[deprecated(note = "use `QuorumFuture`")]
pub type DecideFuture<Req, Resp, R> = QuorumFuture<Req, Resp, R>;

/// The future returned by a call with a quorum function.
#[deprecated(note = "use `QuorumFuture`")]
pub type QuorumFunctionFuture<Req, Resp, F> = QuorumFuture<Req, Resp, FunctionRule<Resp, F>>;

/// A future for an in-flight call.
#[deprecated(note = "use `QuorumFuture`")]
pub type Reach<Resp> = QuorumFuture<(), Resp>;

/// A future for an in-flight call with a rule.
#[deprecated(note = "use `QuorumFuture`")]
pub type Decide<Resp, R> = QuorumFuture<(), Resp, R>;

/// A future for an in-flight call with a quorum function.
#[deprecated(note = "use `QuorumFuture`")]
pub type ReachWith<Resp, F> = QuorumFuture<(), Resp, FunctionRule<Resp, F>>;

/// The future returned by a staged call.
#[deprecated(note = "use `QuorumFuture`")]
pub type StagedFuture<Req, Resp> = QuorumFuture<Req, Resp>;

/// The future returned by a staged call with a rule.
#[deprecated(note = "use `QuorumFuture`")]
pub type StagedDecideFuture<Req, Resp, R> = QuorumFuture<Req, Resp, R>;

/// The future returned by a staged call with a quorum function.
#[deprecated(note = "use `QuorumFuture`")]
pub type StagedFunctionFuture<Req, Resp, F> = QuorumFuture<Req, Resp, FunctionRule<Resp, F>>;

/// A staged quorum call.
#[deprecated(note = "use `QuorumCall`")]
pub type StagedCall<Req, Resp, Q = Undecided> = QuorumCall<Req, Resp, Q>;

/// Whether a request may overtake others to the same node.
#[deprecated(note = "use `order_key`")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Priority {
    /// Order key 0.
    #[default]
    Normal = 0,
    /// Order key 1, whose requests do not wait for normal requests.
    Control = 1,
}

macro_rules! priority {
    ($($name:ident<$($param:ident),*>),+) => {$(
        impl<$($param),*> $name<$($param),*> {
            /// Sets the order key for this priority.
            #[deprecated(note = "use `order_key(1)` for `Priority::Control`")]
            #[must_use = "this returns the modified value"]
            pub fn priority(self, priority: Priority) -> Self {
                self.order_key(priority as u8)
            }
        }
    )+};
}

priority! {
    CallOptions<>, Rpc<Req, Resp>, Unicast<Req>, Multicast<Req>, QuorumCall<Req, Resp, Q>, StreamingCall<Req, Resp>
}

/// Limits on one node's queue.
#[deprecated(note = "use `ConfigurationBuilder::queue_limit`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// Has no effect: queues are bounded in bytes.
    pub messages: usize,
    /// The [queue limit](ConfigurationBuilder::queue_limit).
    pub bytes: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { messages: 256, bytes: 1 << 20 }
    }
}

impl ConfigurationBuilder {
    /// Sets the [queue limit](Self::queue_limit) to `limits.bytes`.
    #[deprecated(note = "use `queue_limit`")]
    pub fn queue_limits(self, limits: QueueLimits) -> Self {
        self.queue_limit(limits.bytes)
    }
}

impl CallOptions {
    /// The former name of [`with_defaults`](Self::with_defaults).
    #[deprecated(note = "use `with_defaults`")]
    #[must_use]
    pub fn or(self, others: &Self) -> Self {
        self.with_defaults(others)
    }
}

impl NodeExt {
    /// The former name of [`connect_error`](crate::Node::connect_error).
    #[deprecated(note = "use `connect_error`")]
    pub fn unreachable_because(&self) -> Option<Arc<dyn Error + Send + Sync>> {
        self.main_channel().disconnect_cause()
    }
}

impl ServerBuilder {
    /// The former name of [`with_incoming`](Self::with_incoming).
    #[deprecated(note = "use `with_incoming`")]
    pub fn on<S, I>(self, incoming: S) -> BoundServer<S>
    where
        S: Stream<Item = io::Result<I>>,
        I: Into<Incoming>,
    {
        self.with_incoming(incoming)
    }
}

/// Extracts a builder's services and interceptors, for `local_node` and `serve_callbacks`. Other options are
/// ignored.
impl From<ServerBuilder> for Methods {
    fn from(server: ServerBuilder) -> Self {
        server.methods
    }
}

impl SystemBuilder {
    /// The former name of [`with_incoming`](Self::with_incoming).
    #[deprecated(note = "use `with_incoming`")]
    pub fn on<S, I>(self, incoming: S) -> Result<BoundSystem, SystemError>
    where
        S: Stream<Item = io::Result<I>> + Send + 'static,
        I: Into<Incoming>,
    {
        self.with_incoming(incoming)
    }

    /// The former name of [`with_listener`](Self::with_listener).
    #[deprecated(note = "use `with_listener`")]
    pub fn on_listener(self, listener: TcpListener) -> Result<BoundSystem, SystemError> {
        self.with_listener(listener)
    }
}

#[cfg(feature = "testing")]
#[doc(hidden)]
impl<M> Deref for crate::testing::MockNodes<M> {
    type Target = [M];

    fn deref(&self) -> &[M] {
        self.iter().as_slice()
    }
}

// Client traits from earlier generators extend `QuorumTarget` without a type parameter, so
// `configuration.all()` reaches their methods through this `Deref`. Code generated by 0.1.0 returns calls
// with `Self::Quorum` as their quorum type, and code generated by 0.1.1 returns `Undecided` calls.
#[doc(hidden)]
impl Deref for QuorumConfiguration {
    type Target = Chosen;

    fn deref(&self) -> &Chosen {
        &self.0
    }
}

impl Sealed for Chosen {}

impl QuorumTarget for Chosen {
    type Quorum = Decided;

    fn nodes_and_quorum(target: &Self) -> (&Configuration, Decided) {
        (&target.configuration, Decided(target.quorum))
    }
}

impl Choice<Undecided> for Decided {
    fn for_call(self) -> Undecided {
        Undecided
    }
}
