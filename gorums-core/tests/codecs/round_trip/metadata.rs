//! Round trips of call metadata and connection metadata.

use fastrand::Rng;
use gorums::testing::Cluster;
use gorums::{MetadataMap, MetadataValue, Server};
use http::{HeaderMap, HeaderValue};
use test_support::seeds;
use tokio::sync::{mpsc, watch};

use super::routes::{ROUTES, Route, TEXTS, World, call_types};
use super::shapes::assert_none;

const KEYS: [&str; 16] = [
    "tenant",
    "0",
    "a.b_c-d",
    "!#$%&'*+^`|~",
    "authorization",
    "cookie",
    "host",
    "user-agent",
    "tracestate",
    "te",
    "content-type",
    "content-length",
    "connection",
    "upgrade",
    "grpc-timeout",
    "grpc-encoding",
];
const VALUES: [&[u8]; 8] =
    [b"", b"7", b"9S", b" padded\t", b"a, b; c", b"%0A\"\\", "grüße".as_bytes(), b"\xff"];

/// Generates metadata with up to three random keys, each with one or two values.
pub(super) fn draw(rng: &mut Rng) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    for _ in 0..rng.u8(..4) {
        let key = rng.choice(KEYS).filter(|_| rng.u8(..5) > 0);
        for _ in 0..rng.u8(1..3) {
            let value = rng.choice(VALUES).unwrap();
            match key {
                Some(key) => metadata.as_mut().append(key, HeaderValue::from_bytes(value).unwrap()),
                None => metadata.append_bin("key-bin", MetadataValue::from_bytes(value)),
            };
        }
    }
    metadata
}

/// Returns the headers without `grpc-timeout`, which a message treats as its deadline rather than as
/// metadata.
pub(super) fn without_deadline(metadata: &MetadataMap) -> HeaderMap {
    let mut headers = metadata.clone().into_headers();
    headers.remove("grpc-timeout");
    headers
}

/// Returns whether `headers` contains every entry in `sent`, except those that describe the stream itself.
pub(super) fn has_all(headers: &MetadataMap, sent: &MetadataMap) -> bool {
    let headers = headers.as_ref();
    let sent = sent.as_ref();
    let mut keys =
        sent.keys().filter(|key| !["te", "content-type", "content-length"].contains(&key.as_str()));
    keys.all(|key| headers.get_all(key) == sent.get_all(key))
}

/// Returns whether `text` names a key in `sent` that HTTP/2 forbids.
pub(super) fn names_forbidden_key(text: &str, sent: &MetadataMap) -> bool {
    ["connection", "upgrade"]
        .into_iter()
        .any(|key| sent.contains_key(key) && text.contains(&format!("`{key}`")))
}

#[tokio::test(start_paused = true)]
async fn call_metadata_round_trips() {
    let mut violations = Vec::new();
    for route in ROUTES {
        let world = World::start(&TEXTS, route, &MetadataMap::new()).await;
        for (seed, kind) in seeds(140).zip(call_types().cycle()) {
            let sent = draw(&mut Rng::with_seed(seed));
            world.call(kind, String::new(), &sent).await.unwrap();

            let seen = world.take_seen().remove(0).metadata.into_headers();
            if seen != without_deadline(&sent) {
                violations.push(format!("seed {seed}, {route:?}, {kind:?}: {sent:?} arrives as {seen:?}"));
            }
        }
    }

    assert_none(violations);
}

#[tokio::test(start_paused = true)]
async fn connection_metadata_round_trips_or_error_names_forbidden_key() {
    let mut violations = Vec::new();
    for (seed, kind) in seeds(70).zip(call_types().cycle()) {
        let sent = draw(&mut Rng::with_seed(seed));
        for route in ROUTES.into_iter().filter(|route| *route != Route::CallBack) {
            let world = World::start(&TEXTS, route, &sent).await;
            let result = world.call(kind, String::new(), &MetadataMap::new()).await;

            let is_right = match &result {
                Ok(_) => world.take_seen().pop().is_some_and(|seen| has_all(&seen.connection, &sent)),
                Err(error) => names_forbidden_key(&format!("{error:#}"), &sent),
            };
            if !is_right {
                violations.push(format!("seed {seed}, {route:?}: {:?} gave {result:?}", sent.as_ref()));
            }
        }
    }

    assert_none(violations);
}

#[tokio::test(start_paused = true)]
async fn callback_does_not_carry_clients_own_token() {
    let mut token = MetadataMap::new();
    token.insert("authorization", 7.into());
    let world = World::start(&TEXTS, Route::CallBack, &token).await;

    world.call(gorums::CallType::Rpc, String::new(), &MetadataMap::new()).await.unwrap();

    assert!(world.take_seen()[0].connection.is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_connection_uses_renewed_token() {
    let token = |number: u32| {
        let mut metadata = MetadataMap::new();
        metadata.insert("token", number.into());
        metadata
    };
    let (seen, mut tokens) = mpsc::unbounded_channel();
    let mut cluster = Cluster::in_memory(1, move |_| {
        let seen = seen.clone();
        Server::builder().on_connect(move |client| {
            seen.send(client.metadata().get("token").unwrap().clone()).unwrap();
            async { Ok(()) }
        })
    })
    .await;

    let (renew, current) = watch::channel(token(1));
    let nodes = cluster.configure(|builder| builder.metadata_from(current)).unwrap();
    nodes.wait_connected().await.unwrap();
    assert_eq!(tokens.recv().await.unwrap(), "1");

    renew.send_replace(token(2));
    cluster.restart(1).await;
    nodes.wait_connected().await.unwrap();
    assert_eq!(tokens.recv().await.unwrap(), "2");
}
