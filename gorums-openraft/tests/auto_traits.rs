//! Checks that the public futures and streams keep the auto traits they were released with. If a trait is
//! lost, its line stops compiling: fix the library, not the line. The `gorums` package has the same test.
#![cfg(feature = "serde")]

use std::future::{pending, ready};
use std::io::{self, Cursor};
use std::panic::RefUnwindSafe;

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use gorums_openraft::{Client, GroupTransport, Network, SnapshotData, Transport, in_turn};
use openraft::RaftNetworkFactory;
use openraft::network::RaftNetworkV2;

/// Compiles only if the value on the left of each line has the traits on its right. Nothing is run.
macro_rules! has_traits {
    ($($value:expr => $first:ident $(+ $other:ident)*;)*) => {$(
        const _: fn() = || {
            fn has_traits(_: impl $first $(+ $other)*) {}
            has_traits($value);
        };
    )*};
}

openraft::declare_raft_types!(Types);

type Group = GroupTransport<Types, Bytes>;
type Peer = Client<Types, Group>;

/// A placeholder for a value of any type.
fn any<T>() -> T {
    unreachable!("the checks are compiled but never run")
}

fn chunks() -> impl Stream<Item = io::Result<Bytes>> {
    stream::poll_fn(|_| any())
}

has_traits! {
    in_turn(any(), ready(())) => Send + Sync;
    Network::<Types, Group>::new_client(any(), any(), any()) => Send + Sync;
    Network::<Types, Group>::new_heartbeat_client(any(), any(), any()) => Send + Sync;
    Peer::append_entries(any(), any(), any()) => Send + Sync;
    Peer::full_snapshot(any(), any(), any(), pending(), any()) => Send + Sync;
    Peer::pre_vote(any(), any(), any()) => Send + Sync;
    Peer::stream_append(any(), stream::empty(), any()) => Send + Unpin;
    Peer::transfer_leader(any(), any(), any()) => Send + Sync;
    Peer::vote(any(), any(), any()) => Send + Sync;
    Group::append(any(), any(), any()) => Send + Sync;
    Group::pre_vote(any(), any(), any()) => Send + Sync;
    Group::snapshot(any(), any(), any(), any()) => Send + Sync;
    Group::transfer_leader(any(), any(), any()) => Send + Sync;
    Group::vote(any(), any(), any()) => Send + Sync;
    Bytes::from_chunks(any(), chunks()) => Send + Sync + RefUnwindSafe;
    Bytes::into_chunks(any()) => Send + Sync + Unpin;
    Cursor::<Vec<u8>>::from_chunks(any(), chunks()) => Send + Sync + RefUnwindSafe;
    Cursor::<Vec<u8>>::into_chunks(any()) => Send + Sync + Unpin;
    Vec::<u8>::from_chunks(any(), chunks()) => Send + Sync + RefUnwindSafe;
    <Vec<u8> as SnapshotData>::into_chunks(any()) => Send + Sync + Unpin;
}
