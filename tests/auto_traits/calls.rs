//! Calls and their replies.

use std::future::{Ready, ready};

use futures_util::stream::empty;
use gorums::membership::MembersCall;
use gorums::quorum::{self, Newest, NewestReply};
use gorums::{
    Configuration, Correctable, Decided, Each, EachFuture, Multicast, Node, QuorumCall, QuorumError,
    QuorumFuture, QuorumUpload, Replies, ReplySet, Requests, Rpc, RpcFuture, Status, Stragglers, Unicast,
    Updates, Upload, Versioned,
};

use crate::{M, any};

#[gorums::service]
trait Store {
    async fn rpc(&self, request: M) -> Result<M, Status>;

    #[unicast]
    async fn unicast(&self, request: M);

    #[multicast]
    async fn multicast(&self, request: M);

    #[quorumcall]
    async fn quorum_call(&self, request: M) -> Result<M, Status>;

    #[quorumcall(stream)]
    async fn stream(&self, request: M, updates: Updates<M>) -> Result<(), Status>;

    #[quorumcall(upload)]
    async fn upload(&self, requests: Requests<M>) -> Result<M, Status>;
}

// The values that generated clients return.
has_traits! {
    any::<Node>().rpc(any()) => Send + Sync + Unpin;
    any::<Node>().unicast(any()) => Send + Sync + Unpin;
    any::<Node>().multicast(any()) => Send + Sync + Unpin;
    any::<Node>().quorum_call(any()) => Send + Sync + Unpin;
    any::<Node>().stream(any()) => Send + Sync + Unpin;
    any::<Node>().upload(empty::<M>()) => Send + Sync + Unpin;
    any::<Configuration>().multicast(any()) => Send + Sync + Unpin;
    any::<Configuration>().quorum_call(any()) => Send + Sync + Unpin;
    any::<Configuration>().stream(any()) => Send + Sync + Unpin;
    any::<Configuration>().upload(empty::<M>()) => Send + Sync + Unpin;
    gorums::call::scatter::<M>(empty::<Vec<M>>()) => Send + Sync + Unpin;
}

// Single-node calls and one-way calls.
has_traits! {
    any::<Rpc<M, M>>() => Send + Sync + Unpin;
    Rpc::<M, M>::failover_with(any(), any(), |_| None) => Send + Sync + Unpin;
    any::<RpcFuture<M>>() => Send + Sync + Unpin;
    any::<Upload<M>>() => Send + Sync + Unpin;
    any::<Unicast<M>>() => Send + Sync + Unpin;
    Unicast::<M>::into_future(any()) => Send + Unpin;
    Unicast::<M>::queued(any()) => Send + Sync;
    any::<Multicast<M>>() => Send + Sync + Unpin;
    Multicast::<M>::into_future(any()) => Send + Unpin;
    Multicast::<M>::all(any()) => Send + Sync;
    Multicast::<M>::first(any()) => Send + Sync;
    Multicast::<M>::majority(any()) => Send + Sync;
    Multicast::<M>::queued(any()) => Send + Sync;
    Multicast::<M>::threshold(any(), 1) => Send + Sync;
}

#[derive(Clone)]
struct Value;

impl Versioned for Value {
    type Version = u64;

    fn version(&self) -> u64 {
        0
    }
}

fn write<T>(_: T) -> Ready<Result<(), QuorumError>> {
    ready(Ok(()))
}

// Quorum calls. A future holds its rule, so each kind of rule is checked separately.
has_traits! {
    any::<QuorumCall<M, M>>() => Send + Sync + Unpin;
    any::<QuorumCall<M, M, Decided>>() => Send + Sync + Unpin;
    QuorumCall::<M, M, Decided>::into_future(any()) => Send + Sync + Unpin;
    QuorumCall::<M, M, Decided>::with_stragglers(any()) => Send + Sync;
    QuorumCall::<M, Value>::newest(any()) => Send + Sync + Unpin;
    QuorumCall::<M, M>::quorum(any(), |_: &mut ReplySet<M>| Some(())) => Send + Sync + Unpin;
    QuorumCall::<M, M>::decide(any(), quorum::majority()) => Send + Sync + Unpin;
    QuorumCall::<M, M>::decide(any(), quorum::matching(1)) => Send + Sync + Unpin;
    QuorumCall::<M, M>::decide(any(), quorum::matching_by_hash(1)) => Send + Sync + Unpin;
    QuorumCall::<M, M>::decide(any(), quorum::newest(M::len)) => Send + Sync + Unpin;
    any::<QuorumUpload<M, Decided>>() => Send + Sync + Unpin;
    QuorumUpload::<M, Decided>::into_future(any()) => Send + Sync + Unpin;
    QuorumUpload::<M, Decided>::with_stragglers(any()) => Send + Sync;
    any::<QuorumFuture<M, M>>() => Send + Sync + Unpin;
    QuorumFuture::<M, M>::with_stragglers(any()) => Send + Sync;
    QuorumFuture::<M, Value, NewestReply<Value>>::write_back(any(), write) => Send + Sync;
    Newest::<M>::write_back(any(), write) => Send + Sync;
}

// Streams of replies.
has_traits! {
    any::<Replies<M>>() => Send + Sync + Unpin;
    Replies::<M>::detach(any()) => Send + Sync;
    Replies::<M>::first_n(any(), 1) => Send + Sync;
    Replies::<M>::into_map(any()) => Send + Sync;
    Replies::<M>::next(any()) => Send + Sync;
    Replies::<M>::of_node(any(), 1) => Send + Sync + Unpin;
    Replies::<M>::successes(any()) => Send + Sync + Unpin;
    Correctable::<M>::done(any()) => Send + Sync;
    Correctable::<M>::wait_for(any(), 1) => Send + Sync;
}

// Calls that run a function per node.
has_traits! {
    any::<EachFuture<M>>() => Send + Unpin;
    EachFuture::<M>::with_stragglers(any()) => Send;
    any::<Stragglers<M>>() => Send + Unpin;
    Stragglers::<M>::next(any()) => Send;
}

type MakeCall = fn(&Configuration) -> QuorumCall<M, M>;
type MakeEach = fn(&Configuration) -> Each<'static, M, Status>;

// Calls with dynamic membership.
has_traits! {
    MembersCall::<MakeCall>::decide(any(), |_| quorum::majority()) => Send;
    MembersCall::<MakeCall>::decide_with_stragglers(any(), |_| quorum::majority()) => Send;
    MembersCall::<MakeCall>::majority(any()) => Send;
    MembersCall::<MakeCall>::newest(any(), M::len) => Send;
    MembersCall::<MakeEach>::majority(any()) => Send;
}
