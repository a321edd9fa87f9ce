//! Uploads in which each node gets its own chunks.

use std::error::Error;

use futures_util::StreamExt;

use crate::call::feed::source::Step;
use crate::call::upload::{RequestStream, UploadItem};

type BoxError = Box<dyn Error + Send + Sync>;

/// Uploads different chunks to each node, such as the shards of an erasure-coded object.
///
/// Each item of `stripes` is a `Vec` with one chunk per node, in the order of the configuration's
/// [`nodes`](crate::Configuration::nodes). The `Vec` may be wrapped in a `Result`. Pass the returned stream
/// to any upload method; its handlers see ordinary [`Requests`](crate::Requests).
///
/// ```
/// # trait Disk { fn put(&self, _: impl gorums::RequestStream<Vec<u8>>) -> gorums::QuorumUpload<()> { panic!() } }
/// # fn encode(stripe: Vec<u8>) -> Vec<Vec<u8>> { vec![stripe; 6] }
/// # async fn run(nodes: impl Disk, stripes: Vec<Vec<u8>>) -> Result<(), gorums::QuorumError> {
/// use futures_util::{StreamExt, stream};
/// use gorums::call::scatter;
///
/// // `encode` turns a stripe into six shards.
/// let shards = stream::iter(stripes).map(encode);
/// nodes.put(scatter(shards)).threshold(5).await?;
/// # Ok(()) }
/// ```
///
/// Flow control, [patience](crate::QuorumUpload::patience) (the stall timeout) and
/// [`missed`](crate::NodeStats::missed) work as in any [`QuorumUpload`](crate::QuorumUpload). Buffered chunks
/// are not shared between nodes, so memory limits apply per node. Keep a stripe's chunks about the same size:
/// a node that receives much larger ones appears slow.
///
/// # Choosing shards by node id
///
/// A node's position identifies it only if the configuration never changes. In particular,
/// [`Members::call`](crate::membership::Members::call) may run its closure again for only some of the
/// members, or for a single one. If you then sent the first `nodes.len()` shards, several nodes would store
/// the same shard, and the upload would still succeed. Choose each node's shard by its id instead:
/// `nodes.node_ids().map(|id| shard_for(&stripe, id)).collect()`.
///
/// # Errors
///
/// An `Err` item, or a `Vec` whose length is not the number of nodes, aborts the upload on every node.
#[doc(alias("erasure coding", "shard", "stripe"))]
pub fn scatter<Req: 'static>(stripes: impl RequestStream<Vec<Req>>) -> impl RequestStream<Req> {
    stripes.map(|stripe| Stripe(UploadItem::<Vec<Req>>::into_request(stripe)))
}

/// An item of the stream that [`scatter`] returns. It wraps the `Result`, because a second `UploadItem` impl
/// for `Result` would break type inference for sources such as `Ok(chunk.into())`.
struct Stripe<Req>(Result<Vec<Req>, BoxError>);

impl<Req> UploadItem<Req> for Stripe<Req> {
    fn into_request(item: Self) -> Result<Req, BoxError> {
        item.0?;
        Err("a `scatter` item cannot be sent as a single request: pass its stream directly to an upload"
            .into())
    }

    fn __into_step(item: Self) -> Result<Step<Req>, BoxError> {
        item.0.map(Step::PerNode)
    }
}
