//! Methods with multiple arguments or none, with and without a context parameter.

use std::sync::Mutex;
use std::time::Duration;

use gorums::{
    CallType, Cbor, Codec, CodecError, Configuration, Method, NodeTarget, Postcard, Prost, ServerContext,
    Status, Updates,
};
use prost::Message;
use prost::bytes::Bytes;

use crate::cluster;

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(string, tag = "1")]
    key: String,
}

/// The message that a `.proto` file would declare for the arguments of `all_kinds`.
#[derive(Clone, PartialEq, Message)]
struct AllKinds {
    #[prost(uint64, tag = "1")]
    a: u64,
    #[prost(int32, tag = "2")]
    b: i32,
    #[prost(bool, tag = "3")]
    c: bool,
    #[prost(double, tag = "4")]
    d: f64,
    #[prost(string, tag = "5")]
    e: String,
    #[prost(bytes = "vec", tag = "6")]
    f: Vec<u8>,
    #[prost(message, required, tag = "7")]
    g: Entry,
    #[prost(message, optional, tag = "8")]
    h: Option<Entry>,
    #[prost(uint32, optional, tag = "9")]
    i: Option<u32>,
    #[prost(int64, repeated, tag = "10")]
    j: Vec<i64>,
    #[prost(bytes = "bytes", repeated, tag = "11")]
    k: Vec<Bytes>,
    #[prost(message, repeated, tag = "12")]
    l: Vec<Entry>,
}

type Number = u64;

#[gorums::service]
trait Fields {
    #[allow(clippy::too_many_arguments, clippy::many_single_char_names)]
    async fn all_kinds(
        &self,
        a: Number,
        b: i32,
        c: bool,
        d: f64,
        e: String,
        f: Vec<u8>,
        g: Entry,
        h: Option<Entry>,
        i: Option<u32>,
        j: Vec<i64>,
        k: Vec<Bytes>,
        l: Vec<Entry>,
    ) -> Result<AllKinds, Status> {
        Ok(AllKinds { a, b, c, d, e, f, g, h, i, j, k, l })
    }

    async fn pair(&self, number: u64, text: String) -> Result<String, Status> {
        Ok(format!("{number} {text}"))
    }
}

impl Fields for () {}

/// A codec that passes bytes through unchanged.
struct Raw;

impl Codec<Vec<u8>> for Raw {
    fn encode(message: &Vec<u8>) -> Result<Vec<u8>, CodecError> {
        Ok(message.clone())
    }
    fn decode(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
        Ok(bytes.to_vec())
    }
    fn encoded_len(message: &Vec<u8>) -> Result<usize, CodecError> {
        Ok(message.len())
    }
}

/// Fails every `Fields.AllKinds` call, returning the request's bytes in the status details.
struct Mirror;

impl gorums::Service for Mirror {
    const NAME: &'static str = "Fields";

    fn register(self, methods: &mut gorums::Methods) {
        static ALL_KINDS: Method<Vec<u8>, Vec<u8>> =
            Method::with_codec::<Raw>("Fields.AllKinds", CallType::Rpc);
        methods.two_way(&ALL_KINDS, &self.into(), |_, _, bytes| async move {
            Err(Status::with_details(gorums::Code::Aborted, "", bytes.into()))
        });
    }
}

fn samples() -> [AllKinds; 3] {
    let entry = |key: &str| Entry { key: key.into() };
    let full = AllKinds {
        a: u64::MAX,
        b: -1,
        c: true,
        d: 0.5,
        e: "grüße".into(),
        f: vec![0, 255],
        g: entry("g"),
        h: Some(entry("h")),
        i: Some(9),
        j: vec![-1, 0, 300],
        k: vec![Bytes::new(), "k".into()],
        l: vec![entry(""), entry("l")],
    };
    [full, AllKinds::default(), AllKinds { h: Some(entry("")), i: Some(0), ..AllKinds::default() }]
}

async fn send(nodes: &Configuration, sent: AllKinds) -> Result<AllKinds, gorums::NodeError> {
    let node = &nodes.nodes()[0];
    node.all_kinds(
        sent.a, sent.b, sent.c, sent.d, sent.e, sent.f, sent.g, sent.h, sent.i, sent.j, sent.k, sent.l,
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn prost_arguments_encode_like_a_message() {
    static AS_MESSAGE: Method<AllKinds, AllKinds> = Method::prost("Fields.AllKinds", CallType::Rpc);

    let mut mirror_cluster = cluster(|| Mirror).await;
    let mut server_cluster = cluster(|| FieldsServer::new(())).await;
    let mirrors = mirror_cluster.configuration();
    let servers = server_cluster.configuration();
    let local = Configuration::builder().local_node(1, FieldsServer::new(())).connect_lazy().unwrap();

    for sent in samples() {
        let mirrored = send(&mirrors, sent.clone()).await.unwrap_err();
        assert_eq!(mirrored.status().unwrap().details(), sent.encode_to_vec());

        for nodes in [&servers, &local] {
            assert_eq!(send(nodes, sent.clone()).await.unwrap(), sent);
            assert_eq!(NodeTarget::rpc(&nodes.nodes()[0], &AS_MESSAGE, sent.clone()).await.unwrap(), sent);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn prost_tolerates_missing_or_extra_arguments_and_rejects_malformed_ones() {
    static NONE: Method<(), String> = Method::prost("Fields.Pair", CallType::Rpc);
    static ONE: Method<u64, String> = Method::prost("Fields.Pair", CallType::Rpc);
    static BYTES: Method<Vec<u8>, Vec<u8>> = Method::with_codec::<Raw>("Fields.Pair", CallType::Rpc);

    let mut cluster = cluster(|| FieldsServer::new(())).await;
    let nodes = cluster.configuration();
    let node = &nodes.nodes()[0];

    assert_eq!(NodeTarget::rpc(node, &NONE, ()).await.unwrap(), "0 ");
    assert_eq!(NodeTarget::rpc(node, &ONE, 7).await.unwrap(), "7 ");
    let with_third = NodeTarget::rpc(node, &BYTES, b"\x08\x07\x12\x01a\x18\x01".to_vec()).await.unwrap();
    assert_eq!(String::decode(&*with_third).unwrap(), "7 a");

    for bad in [&b"\x0a\x01a"[..], b"\x12\x01\xff", b"\x12\x05a", b"\x00"] {
        let error = NodeTarget::rpc(node, &BYTES, bad.to_vec()).await.unwrap_err();
        assert_eq!(error.status().unwrap().code(), gorums::Code::InvalidArgument, "{bad:?}");
    }
}

/// A codec that wraps another codec, like `Zstd`.
struct Reversed<C>(C);

impl<T, C: Codec<T>> Codec<T> for Reversed<C> {
    fn encode(message: &T) -> Result<Vec<u8>, CodecError> {
        Ok(C::encode(message)?.into_iter().rev().collect())
    }
    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        C::decode(&bytes.iter().rev().copied().collect::<Vec<_>>())
    }
    fn encoded_len(message: &T) -> Result<usize, CodecError> {
        C::encoded_len(message)
    }
}

macro_rules! with_codecs {
    ($($test:ident: $codec:tt $(<$inner:ty>)?),+) => {$(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            #[gorums::service(codec = $codec $(<$inner>)?, mock)]
            trait Log {
                #[multicast]
                async fn append(&self, ctx: u64, updates: String);
                #[quorumcall]
                async fn read(&self) -> Result<String, Status>;
                #[rpc(stream)]
                async fn count(&self, _: &ServerContext, inner: u64, _: u64, out: Updates<u64>) -> Result<(), Status>;
            }

            impl Log for Mutex<String> {
                async fn append(&self, index: u64, text: String) {
                    *self.lock().unwrap() = format!("{index} {text}");
                }
                async fn read(&self) -> Result<String, Status> {
                    Ok(self.lock().unwrap().clone())
                }
                async fn count(&self, _: &ServerContext, from: u64, to: u64, mut out: Updates<u64>) -> Result<(), Status> {
                    out.send(from).await?;
                    out.send(to).await
                }
            }

            let mut cluster = cluster(|| LogServer::new(Mutex::default())).await;
            let nodes = cluster.configuration();
            nodes.append(1, "a".into()).all().await.unwrap();
            assert_eq!(nodes.all().read().await.unwrap(), "1 a");
            let mut replies = nodes.nodes()[0].count(2, 5).send();
            for number in [2, 5] {
                assert_eq!(replies.next().await.unwrap().result.unwrap(), number);
            }
            assert!(replies.next().await.is_none());

            let mocks = LogMock::nodes(1);
            mocks.configuration().append(3, "b".into()).all().await.unwrap();
            mocks[0].append.received(1).await;
            assert_eq!(mocks[0].append.requests(), [(3, "b".to_owned())]);
        }
    )+};
}

with_codecs! {
    arguments_work_with_prost: "prost",
    arguments_work_with_postcard: "postcard",
    arguments_work_with_cbor: "cbor",
    arguments_work_with_wrapped_prost: Reversed<Prost>,
    arguments_work_with_wrapped_postcard: Reversed<Postcard>,
    arguments_work_with_wrapped_cbor: Reversed<Cbor>
}

#[gorums::service(codec = "cbor")]
trait Queue {
    async fn push(&self, number: u64, millis: u64) -> Result<Vec<u64>, Status>;
}

impl Queue for Mutex<Vec<u64>> {
    async fn push(&self, number: u64, millis: u64) -> Result<Vec<u64>, Status> {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        let mut numbers = self.lock().unwrap();
        numbers.push(number);
        Ok(numbers.clone())
    }
}

#[tokio::test(start_paused = true)]
async fn handler_without_context_keeps_its_turn() {
    let mut cluster = cluster(|| QueueServer::new(Mutex::default())).await;
    let nodes = cluster.configuration();

    let slow = nodes.nodes()[0].push(1, 100).send();
    let fast = nodes.nodes()[0].push(2, 0).send();

    assert_eq!(slow.await.unwrap(), [1]);
    assert_eq!(fast.await.unwrap(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn serde_arguments_encode_like_a_tuple() {
    static AS_BYTES: Method<Vec<u8>, Vec<u8>> = Method::with_codec::<Raw>("Queue.Push", CallType::Rpc);
    let mut cluster = cluster(|| QueueServer::new(Mutex::default())).await;
    let request = Cbor::encode(&(7_u64, 0_u64)).unwrap();

    let reply = NodeTarget::rpc(&cluster.configuration().nodes()[0], &AS_BYTES, request).await.unwrap();
    assert_eq!(<Cbor as Codec<Vec<u64>>>::decode(&reply).unwrap(), [7]);
}
