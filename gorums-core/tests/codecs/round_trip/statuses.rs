//! Round trips of the statuses returned by handlers and connect hooks.

use std::sync::Arc;

use fastrand::Rng;
use gorums::testing::Cluster;
use gorums::wire::RpcStatus;
use gorums::{CallType, Code, MetadataMap, NodeTarget, Server, Status};
use prost::Message;
use prost::encoding::{bytes, uint64};
use prost_types::Any;
use test_support::seeds;

use super::metadata::{self, has_all, names_forbidden_key, without_deadline};
use super::routes::{ROUTES, Route, TEXTS, TWO_WAY, World};
use super::shapes::assert_none;

/// The documented size limit for status details.
const MAX_DETAILS: usize = 64 << 10;

/// A `google.rpc.Status` that is parsed as strictly as in Go: strings must be UTF-8, and each detail must be
/// an `Any`.
#[derive(Clone, PartialEq, Message)]
struct GoStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// Generates a random status. Also returns its typed details, if they follow the gRPC convention.
pub(super) fn draw(seed: u64) -> (Status, Option<Vec<Any>>) {
    let rng = &mut Rng::with_seed(seed);
    let code = rng.i32(0..=16);
    let text = rng.choice(["", "no", " grüße %41\r\n\0"]).unwrap();
    let mut typed = None;
    let details = match rng.u8(..16) {
        0 | 1 => Vec::new(),
        2 => vec![rng.u8(..); MAX_DETAILS - rng.usize(..3)],
        3 | 4 => (0..rng.u8(..9)).map(|_| rng.u8(..)).collect(),
        5..9 => {
            let any = |index| Any { type_url: format!("example.com/Hint{index}"), value: vec![index] };
            let details = typed.insert((0..rng.u8(1..3)).map(any).collect::<Vec<_>>()).clone();
            let (code, message) = if rng.bool() { (code, text) } else { (rng.i32(0..=16), "other") };
            GoStatus { code, message: message.into(), details }.encode_to_vec()
        }
        _ => protobuf(rng, 2),
    };

    (Status::with_details_and_metadata(code.into(), text, details.into(), metadata::draw(rng)), typed)
}

/// Generates an encoded protobuf message with a random schema.
fn protobuf(rng: &mut Rng, depth: u8) -> Vec<u8> {
    let mut encoded = Vec::new();
    for tag in 1..=4 {
        match rng.u8(..5) {
            0 => uint64::encode(tag, &rng.u64(..5000), &mut encoded),
            1 => bytes::encode(tag, &rng.choice([&b""[..], b"a/b", b"\xff"]).unwrap().to_vec(), &mut encoded),
            2 if depth > 0 => bytes::encode(tag, &protobuf(rng, depth - 1), &mut encoded),
            _ => {}
        }
    }
    encoded
}

fn is_equal(sent: &Status, arrived: &Status) -> bool {
    let is_text = sent.metadata().as_ref().values().all(|value| str::from_utf8(value.as_bytes()).is_ok());
    let mut metadata = without_deadline(arrived.metadata());
    metadata.remove("gorums-ambiguous");

    (sent.code(), sent.details()) == (arrived.code(), arrived.details())
        && match arrived.message().strip_prefix(sent.message()) {
            Some("") => metadata == without_deadline(sent.metadata()),
            note => !is_text && note.is_some_and(|note| note.contains("metadata omitted")),
        }
}

#[test]
fn go_can_parse_every_status_and_finds_its_typed_details() {
    let violations = seeds(3000).filter_map(|seed| {
        let (sent, typed) = draw(seed);
        let parsed = GoStatus::decode(&*RpcStatus::from_status(&sent).encode_to_vec());
        let is_right = parsed.as_ref().is_ok_and(|parsed| typed.is_none_or(|typed| typed == parsed.details));
        (!is_right).then(|| format!("seed {seed}: {sent:?} is parsed as {parsed:?}"))
    });
    assert_none(violations.collect());
}

#[test]
fn arbitrary_details_survive_wire_encoding() {
    let violations = seeds(3000).filter_map(|seed| {
        let (sent, _) = draw(seed);
        let arrived = RpcStatus::from_status(&sent).to_status();
        (arrived.details() != sent.details()).then(|| format!("seed {seed}: {sent:?} arrives as {arrived:?}"))
    });
    assert_none(violations.collect());
}

#[tokio::test(start_paused = true)]
async fn handler_status_round_trips() {
    let mut violations = Vec::new();
    let no_metadata = MetadataMap::new();
    for route in ROUTES {
        let world = World::start(&TEXTS, route, &no_metadata).await;
        for (seed, kind) in seeds(200).zip(TWO_WAY.into_iter().cycle()) {
            let (mut sent, _) = draw(seed);
            let is_ambiguous = seed % 3 == 0 && !sent.details().is_empty();
            if is_ambiguous {
                sent.set_source(Arc::new(h2::Error::from(h2::Reason::INTERNAL_ERROR)));
            }

            world.fail_with(sent.clone());
            let result = world.call(kind, String::new(), &no_metadata).await;

            let is_right = match &result {
                // A status with code OK can end a stream, but cannot replace a reply.
                Ok(_) => {
                    sent.code() == Code::Ok && kind == CallType::StreamingQuorumCall && route != Route::Nested
                }
                Err(error) if sent.code() == Code::Ok => {
                    error.is_ambiguous() && error.to_string().contains("code OK")
                }
                Err(error) => {
                    is_equal(&sent, error.status().unwrap()) && (error.is_ambiguous() || !is_ambiguous)
                }
            };
            if !is_right {
                let arrived = result.as_ref().map_err(gorums::NodeError::status);
                violations.push(format!("seed {seed}, {route:?}, {kind:?}: {sent:?} arrives as {arrived:?}"));
            }
        }
    }

    assert_none(violations);
}

#[tokio::test(start_paused = true)]
async fn connect_hook_status_round_trips() {
    let mut violations = Vec::new();
    for seed in seeds(100).filter(|seed| draw(*seed).0.code() != Code::Ok) {
        let server = move |_| Server::builder().on_connect(move |_| async move { Err(draw(seed).0) });
        let mut cluster = Cluster::in_memory(1, server).await;
        let (sent, _) = draw(seed);
        let nodes = cluster.configuration();
        let error = NodeTarget::rpc(&nodes.nodes()[0], &TEXTS.unary, String::new()).await.unwrap_err();

        let arrived = error.stream_status().filter(|arrived| arrived.code() == sent.code());
        let is_right = arrived.is_some_and(|arrived| match arrived.message().strip_prefix(sent.message()) {
            Some("") => arrived.details() == sent.details() && has_all(arrived.metadata(), sent.metadata()),
            Some(note) if sent.details().len() > MAX_DETAILS / 2 => note.contains("too large"),
            note => note.is_some_and(|note| names_forbidden_key(note, sent.metadata())),
        });
        if !is_right {
            violations.push(format!("seed {seed}: {sent:?} gave {error:?}"));
        }
    }

    assert_none(violations);
}
