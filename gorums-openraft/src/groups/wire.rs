//! The methods and messages of the service. They are written by hand, because `#[gorums::service]` takes no type parameters.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use gorums::codegen::postcard;
use gorums::{CallType, Method, UploadMethod};
use openraft::RaftTypeConfig;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, StoredMembershipOf, VoteOf};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The id of a Raft group.
pub type GroupId = u64;

pub(super) struct RaftMethods<C>(PhantomData<C>);

type Rpc<C, Request, Reply> = &'static Method<(Recipient<C>, Request), Reply>;

impl<C: RaftTypeConfig> RaftMethods<C> {
    pub(super) const APPEND: Rpc<C, Shared<AppendEntriesRequest<C>>, AppendEntriesResponse<C>> =
        &Method::postcard("openraft.Raft.Append", CallType::Rpc).idempotent();
    pub(super) const VOTE: Rpc<C, VoteRequest<C>, VoteResponse<C>> =
        &Method::postcard("openraft.Raft.Vote", CallType::Rpc).idempotent().concurrent();
    pub(super) const PRE_VOTE: Rpc<C, VoteRequest<C>, VoteResponse<C>> =
        &Method::postcard("openraft.Raft.PreVote", CallType::Rpc).idempotent().concurrent();
    pub(super) const TRANSFER_LEADER: Rpc<C, TransferLeaderRequest<C>, TransferLeaderResponse<C>> =
        &Method::postcard("openraft.Raft.TransferLeader", CallType::Rpc).concurrent();
    /// The reply is the vote of the receiver.
    pub(super) const SNAPSHOT: &'static UploadMethod<SnapshotPart<C>, VoteOf<C>> =
        &UploadMethod::with_codecs("openraft.Raft.Snapshot", CallType::Upload, postcard(), postcard());
}

/// The replica that a message is for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct Recipient<C: RaftTypeConfig> {
    pub(super) group: GroupId,
    pub(super) node: C::NodeId,
}

/// A snapshot is a header, and then any number of chunks.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum SnapshotPart<C: RaftTypeConfig> {
    Header {
        to: Recipient<C>,
        vote: VoteOf<C>,
        last_log_id: Option<LogIdOf<C>>,
        last_membership: StoredMembershipOf<C>,
    },
    Chunk(Chunk),
}

/// Bytes that serde copies at once, not one by one.
#[derive(Clone)]
pub(super) struct Chunk(pub(super) Bytes);

impl Serialize for Chunk {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Chunk {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(ChunkVisitor)
    }
}

struct ChunkVisitor;

impl Visitor<'_> for ChunkVisitor {
    type Value = Chunk;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Chunk, E> {
        Ok(Chunk(Bytes::copy_from_slice(bytes)))
    }
}

/// gorums needs messages that are `Clone`, and entries need not be.
pub(super) struct Shared<T>(pub(super) Arc<T>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(&self.0, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(|value| Self(Arc::new(value)))
    }
}
