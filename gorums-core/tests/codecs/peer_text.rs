//! Text from a peer cannot inject line breaks or terminal escape sequences into errors or logs.

use std::error::Error;
use std::iter::successors;

use gorums::testing::Cluster;
use gorums::{CallType, Cbor, Clients, MetadataMap, Method, NodeError, NodeTarget, Server, Status};
use test_support::Log;

use crate::round_trip::routes::{Api, Route, TEXTS, World};

const TEXT: &str = "grüße \"a\"\nforged\r\u{1b}[2J\u{85}\u{2028}\u{202e}";
const ESCAPED: &str = r#"grüße "a"\nforged\r\u{1b}[2J\u{85}\u{2028}\u{202e}"#;

#[track_caller]
fn assert_escaped(error: &NodeError) {
    assert!(format!("{error:#}").contains(ESCAPED), "{error:#}");

    let chain = successors(Some(error as &dyn Error), |&error| error.source()).map(ToString::to_string);
    let mut texts = chain.chain([error.kind().to_string()]);
    assert!(!texts.any(|text| text.contains(char::is_control)), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn handler_status_is_escaped() {
    let world = World::start(&TEXTS, Route::Remote, &MetadataMap::new()).await;
    world.fail_with(Status::not_found(TEXT));

    let error = world.call(CallType::QuorumCall, String::new(), &MetadataMap::new()).await.unwrap_err();

    assert_escaped(&error);
    assert_eq!(error.status().unwrap().message(), TEXT);
}

#[tokio::test(start_paused = true)]
async fn stream_rejection_is_escaped() {
    // Register a second subscriber. With only one, `tracing` would let tests on other threads disable these
    // events permanently.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let (log, _guard) = Log::capture(tracing::Level::DEBUG);
    let server = |_| Server::builder().on_connect(|_| async { Err(Status::permission_denied(TEXT)) });
    let mut cluster = Cluster::in_memory(1, server).await;
    let nodes = cluster.configuration();

    let error = NodeTarget::rpc(&nodes.nodes()[0], &TEXTS.unary, String::new()).await.unwrap_err();

    let lines = log.take_lines("forged");
    assert!(!lines.is_empty(), "{lines:#?}");
    assert!(lines.iter().all(|line| line.contains(ESCAPED)), "{lines:#?}");
    assert_escaped(&error);
    assert_eq!(error.stream_status().unwrap().message(), TEXT);
}

#[tokio::test(start_paused = true)]
async fn reply_decode_error_is_escaped() {
    static API: Api<String> = Api::new::<Cbor>();
    static AS_ENUM: Method<String, Result<u8, u8>> = Method::with_codec::<Cbor>("Echo.Unary", CallType::Rpc);

    let world = World::start(&API, Route::Remote, &MetadataMap::new()).await;
    assert_escaped(&NodeTarget::rpc(world.node(), &AS_ENUM, TEXT.to_owned()).await.unwrap_err());
}

#[tokio::test(start_paused = true)]
async fn error_from_each_function_is_escaped() {
    let clients = Clients::new([(1, ())]).unwrap();
    let error = clients.each(|()| async { Err::<(), _>(TEXT) }).all().await.unwrap_err();
    assert!(error.to_string().ends_with(ESCAPED), "{error}");
}
