//! The calls that generated methods return, their options, and their replies.
//!
//! A generated client method only describes a call. Set its [options](CallOptions), choose what it waits for
//! with a *terminal* such as [`majority()`](QuorumCall::majority), and await it. The type of the call depends
//! on the method's attribute:
//!
//! | attribute | on a [`Configuration`](crate::Configuration) | on a [`Node`](crate::Node) |
//! |---|---|---|
//! | `#[quorumcall]` | [`QuorumCall`] | [`Rpc`] |
//! | `#[quorumcall(stream)]` | [`StreamingCall`] | [`StreamingCall`] |
//! | `#[quorumcall(upload)]` | [`QuorumUpload`] | [`Upload`] |
//! | `#[multicast]` | [`Multicast`] | [`Unicast`] |
//! | `#[rpc]` | | [`Rpc`] |
//! | `#[rpc(stream)]` | | [`StreamingCall`] |
//! | `#[rpc(upload)]` | | [`Upload`] |
//! | `#[unicast]` | | [`Unicast`] |
//!
//! To combine replies, use a rule from the [`quorum`](crate::quorum) module, or write a [`QuorumFunction`].
//! To read them as they arrive, use [`Replies`]. If each node needs several steps, [`Each`] runs an async
//! function per node and waits for a quorum.

#[doc(no_inline)]
pub use crate::{CallOptions, MetadataMap, Multicast, QuorumCall, Replies, Retry, Rpc, Versioned};

pub use gorums_core::{
    Clients, Correctable, Decided, Decision, Each, EachFuture, FunctionRule, IntoDecision, MailboxOverflow,
    MetadataValue, NodeReply, Overflow, Quorum, QuorumFunction, QuorumFuture, QuorumUpload, ReplySet,
    RequestStream, RpcFuture, Stage, Stragglers, StreamingCall, Undecided, Unicast, Upload, UploadItem,
    scatter,
};
