//! Calls to a service with a custom codec, on two remote nodes and the local node.

use std::cell::{Cell, RefCell};

use futures_util::{StreamExt, stream};
use gorums::testing::Cluster;
use gorums::{
    CallType, Code, Codec, CodecError, Configuration, Method, NodeErrorKind, NodeTarget, Prost, Requests,
    Server, ServerContext, Status, Updates,
};

use crate::serde_types::Sparse;

/// A message type that implements no serde or prost traits.
#[derive(Clone, Debug, PartialEq)]
struct Digit(u8);

struct Ascii;

thread_local! {
    static ENCODED: RefCell<Vec<u8>> = RefCell::default();
    static NOTES: Cell<u8> = Cell::default();
}

impl Codec<Digit> for Ascii {
    fn encode(digit: &Digit) -> Result<Vec<u8>, CodecError> {
        ENCODED.with_borrow_mut(|encoded| encoded.push(digit.0));
        if digit.0 > 9 { Err("too large".into()) } else { Ok(vec![b'0' + digit.0]) }
    }

    fn decode(bytes: &[u8]) -> Result<Digit, CodecError> {
        let text = String::from_utf8_lossy(bytes);
        Ok(Digit(text.parse().map_err(|_| format!("not a digit: {text}"))?))
    }

    fn encoded_len(digit: &Digit) -> Result<usize, CodecError> {
        Ok(if digit.0 > 9 { usize::MAX } else { 1 })
    }
}

#[gorums_macros::service(codec = Ascii)]
trait Digits {
    #[quorumcall]
    async fn increment(&self, ctx: &ServerContext, digit: Digit) -> Result<Digit, Status>;
    #[multicast]
    async fn note(&self, ctx: &ServerContext, digit: Digit);
    #[quorumcall(stream)]
    async fn repeat(&self, ctx: &ServerContext, digit: Digit, updates: Updates<Digit>) -> Result<(), Status>;
    #[quorumcall(upload)]
    async fn sum(&self, ctx: &ServerContext, digits: Requests<Digit>) -> Result<Digit, Status>;
    #[quorumcall(codec = "cbor", idempotent)]
    async fn by_name(&self, ctx: &ServerContext, pair: (Sparse, u8)) -> Result<Sparse, Status>;
    #[quorumcall(codec = gorums::Postcard)]
    async fn by_position(&self, ctx: &ServerContext, sparse: Sparse) -> Result<Sparse, Status>;
    #[rpc(codec = "prost")]
    async fn by_number(&self, ctx: &ServerContext, text: String) -> Result<String, Status>;
}

struct Replica;

impl Digits for Replica {
    async fn increment(&self, _: &ServerContext, digit: Digit) -> Result<Digit, Status> {
        Ok(Digit(digit.0 + 1))
    }
    async fn note(&self, _: &ServerContext, digit: Digit) {
        NOTES.set(NOTES.get() + digit.0);
    }
    async fn repeat(
        &self,
        _: &ServerContext,
        digit: Digit,
        mut updates: Updates<Digit>,
    ) -> Result<(), Status> {
        updates.send(digit.clone()).await?;
        updates.send(digit).await
    }
    async fn sum(&self, _: &ServerContext, mut digits: Requests<Digit>) -> Result<Digit, Status> {
        let mut sum = 0;
        while let Some(digit) = digits.message().await? {
            sum += digit.0;
        }
        Ok(Digit(sum))
    }
    async fn by_name(&self, _: &ServerContext, pair: (Sparse, u8)) -> Result<Sparse, Status> {
        Ok(pair.0)
    }
    async fn by_position(&self, _: &ServerContext, sparse: Sparse) -> Result<Sparse, Status> {
        Ok(sparse)
    }
    async fn by_number(&self, _: &ServerContext, text: String) -> Result<String, Status> {
        Ok(text)
    }
}

async fn nodes() -> (Cluster, Configuration) {
    let mut cluster =
        Cluster::in_memory(2, |_| Server::builder().add_service(DigitsServer::new(Replica))).await;
    let nodes = cluster.configure(|builder| builder.local_node(3, DigitsServer::new(Replica))).unwrap();
    (cluster, nodes)
}

#[tokio::test(start_paused = true)]
async fn request_is_encoded_once_and_never_for_local_node() {
    let (_cluster, nodes) = nodes().await;

    assert_eq!(nodes.increment(Digit(1)).all().await.unwrap(), Digit(2));
    assert_eq!(ENCODED.take(), [1, 2, 2]);

    assert_eq!(nodes.node(3).unwrap().increment(Digit(1)).await.unwrap(), Digit(2));
    assert_eq!(ENCODED.take(), [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn one_way_calls_streams_and_uploads_use_the_codec() {
    let (_cluster, nodes) = nodes().await;

    nodes.note(Digit(2)).all().await.unwrap();
    nodes.node(1).unwrap().note(Digit(1)).await.unwrap();

    let updates: Vec<_> = nodes.repeat(Digit(4)).send().map(|reply| reply.result.unwrap()).collect().await;
    assert_eq!(updates, vec![Digit(4); 6]);
    assert_eq!(NOTES.get(), 7);

    assert_eq!(nodes.sum(stream::iter([Digit(3), Digit(5)])).all().await.unwrap(), Digit(8));
}

#[tokio::test(start_paused = true)]
async fn method_can_override_service_codec() {
    let (_cluster, nodes) = nodes().await;
    let sparse = Sparse::default();

    assert_eq!(nodes.by_name((sparse.clone(), 0)).all().await.unwrap(), sparse);

    for node in nodes.nodes() {
        assert_eq!(node.by_number("text".into()).await.unwrap(), "text");
        let error = node.by_position(sparse.clone()).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Encode), "{error:#}");
    }
}

#[tokio::test(start_paused = true)]
async fn codec_error_fails_only_its_own_call() {
    static OTHER_CODEC: Method<String, ()> = Method::with_codec::<Prost>("Digits.Increment", CallType::Rpc);

    let (_cluster, nodes) = nodes().await;
    let node = &nodes.nodes()[0];

    let error = node.increment(Digit(10)).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Encode));
    assert!(!error.is_ambiguous());
    let expected = "Digits.Increment: `codecs::calls::Digit` as `codecs::calls::Ascii`: too large";
    assert!(format!("{error:#}").ends_with(expected), "{error:#}");

    // The request can be encoded, but the reply cannot.
    assert_eq!(node.increment(Digit(9)).await.unwrap_err().status().unwrap().code(), Code::Internal);

    let error = NodeTarget::rpc(node, &OTHER_CODEC, "x".repeat(100_000)).await.unwrap_err();
    let status = error.status().unwrap();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("not a digit"));
    assert!(status.message().len() < 2000);

    let error = nodes.node(3).unwrap().increment(Digit(10)).await.unwrap_err();
    assert!(!error.is_ambiguous(), "the request is too long to send");

    assert_eq!(nodes.increment(Digit(0)).all().await.unwrap(), Digit(1));
}
