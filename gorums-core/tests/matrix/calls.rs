//! Makes calls of every type, and checks that each reply comes from the right node and matches its request.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use gorums_core::{Configuration, MetadataMap, NodeError, NodeId, NodeTarget, QuorumTarget, Replies};

use crate::service::{ASK, IDEMPOTENT, NESTED, TELL, Tag, UPDATES, UPLOAD, WATCH};

/// The first id that servers assign to anonymous clients.
const FIRST_CLIENT: u32 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Rpc,
    Idempotent,
    /// An RPC whose handler calls back to its caller.
    Nested,
    Unicast,
    Multicast,
    Quorum,
    Streaming,
    Upload,
}

/// The results of sending one request to all of a caller's nodes.
#[derive(Debug)]
pub struct Outcome {
    pub request: Tag,
    pub succeeded: usize,
    pub errors: Vec<NodeError>,
}

type Results = Vec<(NodeId, Result<Tag, NodeError>)>;

impl Call {
    pub const ALL: [Self; 8] = [
        Self::Rpc,
        Self::Idempotent,
        Self::Nested,
        Self::Unicast,
        Self::Multicast,
        Self::Quorum,
        Self::Streaming,
        Self::Upload,
    ];

    pub fn is_one_way(self) -> bool {
        matches!(self, Self::Unicast | Self::Multicast)
    }

    /// Makes the call, or returns `None` if there are no nodes to call.
    pub async fn make(
        self,
        nodes: Configuration,
        key: u8,
        caller: u32,
        number: u32,
    ) -> Result<Option<Outcome>, String> {
        if nodes.is_empty() {
            return Ok(None);
        }

        let request = Tag { caller, number, ..Tag::default() };
        let rpcs = |method| {
            join_all(nodes.iter().map(move |node| async move {
                (node.id(), NodeTarget::rpc(node, method, request).order_key(key).await)
            }))
        };
        let all =
            |replies: Replies<Tag>| replies.map(|reply| (reply.node, reply.result)).collect::<Results>();
        let check = |results, each| check(request, &nodes, results, each);

        let errors = match self {
            Self::Rpc => check(rpcs(&ASK).await, 1)?,
            Self::Idempotent => check(rpcs(&IDEMPOTENT).await, 1)?,
            Self::Nested => check(rpcs(&NESTED).await, 1)?,
            Self::Quorum => {
                check(all(QuorumTarget::quorum_call(&nodes, &ASK, request).order_key(key).send()).await, 1)?
            }
            Self::Streaming => check(
                all(QuorumTarget::streaming_call(&nodes, &WATCH, request).order_key(key).send()).await,
                UPDATES,
            )?,
            Self::Upload => {
                let parts = stream::iter([request; UPDATES as usize]);
                let mut metadata = MetadataMap::new();
                metadata.insert("caller", caller.into());
                metadata.insert("number", number.into());
                let upload = QuorumTarget::quorum_upload(&nodes, &UPLOAD, parts).metadata(metadata);
                check(all(upload.order_key(key).replies()).await, 1)?
            }
            Self::Unicast => {
                let sent = nodes
                    .iter()
                    .map(|node| NodeTarget::unicast(node, &TELL, request).order_key(key).into_future());
                join_all(sent).await.into_iter().filter_map(Result::err).collect()
            }
            Self::Multicast => {
                let sent = QuorumTarget::multicast(&nodes, &TELL, request).order_key(key).all().await;
                sent.err().map_or_default(|error| error.nodes().to_vec())
            }
        };

        Ok(Some(Outcome { request, succeeded: nodes.len() - errors.len(), errors }))
    }
}

/// Checks that every successful node sent the expected number of correct replies, given by `each`. Returns
/// the errors from the nodes that failed.
fn check(request: Tag, nodes: &Configuration, results: Results, each: u32) -> Result<Vec<NodeError>, String> {
    let mut counts: BTreeMap<_, _> = nodes.node_ids().map(|id| (id, 0)).collect();
    let mut errors = Vec::new();
    let mut seen = BTreeSet::new();

    for (id, result) in results {
        let update =
            counts.remove(&id).ok_or(format!("{request:?} got an unexpected {result:?} from {id}"))?;
        match result {
            Ok(reply) => {
                let node = if id.get() < FIRST_CLIENT { id.get() } else { reply.node };
                if reply != (Tag { node, update, ..request }) || !seen.insert((node, update)) {
                    return Err(format!("{request:?} got {reply:?} from {id}"));
                }
                counts.insert(id, update + 1);
            }
            Err(error) => errors.push(error),
        }
    }

    if counts.values().all(|&count| count == each) {
        Ok(errors)
    } else {
        Err(format!("{request:?} got the wrong number of replies: {counts:?}"))
    }
}
