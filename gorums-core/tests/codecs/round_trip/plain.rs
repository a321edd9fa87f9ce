//! Round trips for plain gRPC callers, against both a standalone server and a mounted one.

use fastrand::Rng;
use gorums::{Cbor, Code, MetadataMap, ServiceError, Status};
use test_support::seeds;
use test_support::tonic_client::{call, channel};
use tonic::{Extensions, Request};

use super::errors::Drawn;
use super::metadata::{self, has_all, names_forbidden_key};
use super::routes::{Route, TEXTS, World};
use super::statuses;

const ONE_WAY: &str = "/Echo/OneWay";
const TWO_WAY: [&str; 3] = ["/Echo/Unary", "/Echo/Streaming", "/Echo/Upload"];
/// Details of this length fit in the documented 7 KiB, after base64 encoding and together with a short
/// message.
const FITS: usize = 5_000;

async fn worlds() -> Vec<(World<String>, tonic::transport::Channel)> {
    let mut worlds = Vec::new();
    for (route, address) in [(Route::Remote, "back:1"), (Route::Mounted, "host:1")] {
        let world = World::start(&TEXTS, route, &MetadataMap::new()).await;
        let channel = channel(world.network.clone(), address);
        worlds.push((world, channel));
    }
    worlds
}

fn is_truncated(sent: &Status, arrived: &Status) -> bool {
    sent.details().len() + sent.message().len() > FITS && arrived.message().ends_with("too large]")
}

#[tokio::test(start_paused = true)]
async fn messages_and_metadata_round_trip() {
    for (world, channel) in worlds().await {
        for (seed, path) in seeds(60).zip(TWO_WAY.into_iter().chain([ONE_WAY]).cycle()) {
            let rng = &mut Rng::with_seed(seed);
            let text = rng.char(..).to_string().repeat(rng.usize(..1 << (seed % 5 * 4)));
            let mut sent = metadata::draw(rng);
            // The tonic client handles these keys itself.
            for key in ["connection", "upgrade", "content-length", "user-agent", "grpc-timeout", "host"] {
                sent.remove(key);
            }

            let request = Request::from_parts(sent.clone(), Extensions::new(), vec![text.clone()]);
            let replies = call(&channel, path, request).await.unwrap();

            let seen = world.take_seen().remove(0);
            assert!(seen.message == text, "seed {seed}");
            assert!(replies == [if path == ONE_WAY { "" } else { &text }], "seed {seed}");
            assert!(has_all(&seen.metadata, &sent), "seed {seed}");
            assert!(has_all(&seen.connection, &sent), "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn status_round_trips_or_reports_what_was_omitted() {
    for (world, channel) in worlds().await {
        for (seed, path) in seeds(150).zip(TWO_WAY.into_iter().cycle()) {
            let (mut sent, _) = statuses::draw(seed);
            if sent.code() == Code::Ok {
                continue;
            }

            world.fail_with(sent.clone());
            let arrived = call(&channel, path, Request::new(vec![String::new()])).await.unwrap_err();

            let is_text =
                sent.metadata().as_ref().values().all(|value| str::from_utf8(value.as_bytes()).is_ok());
            for reserved in ["grpc-timeout", "grpc-encoding"] {
                sent.metadata_mut().remove(reserved);
            }
            let is_equal = arrived.details() == sent.details()
                && match arrived.message().strip_prefix(sent.message()) {
                    Some("") => has_all(arrived.metadata(), sent.metadata()),
                    Some(note) if !is_text => note.contains("metadata omitted"),
                    note => note.is_some_and(|note| names_forbidden_key(note, sent.metadata())),
                };

            assert_eq!(arrived.code(), sent.code(), "seed {seed}: {arrived:?}");
            assert!(is_equal || is_truncated(&sent, &arrived), "seed {seed}: {arrived:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn typed_error_round_trips_or_keeps_ambiguity_when_truncated() {
    for (world, channel) in worlds().await {
        for (seed, path) in seeds(60).zip(TWO_WAY.into_iter().cycle()) {
            let error = Drawn::<Cbor>::new(seed);
            let sent = error.to_status();
            world.fail_with(sent.clone());
            let arrived = call(&channel, path, Request::new(vec![String::new()])).await.unwrap_err();

            assert_eq!(arrived.code(), sent.code(), "seed {seed}");
            if is_truncated(&sent, &arrived) {
                assert!(
                    arrived.metadata().contains_key("gorums-ambiguous") || !error.is_ambiguous(),
                    "seed {seed}"
                );
            } else {
                let read = |status| Drawn::<Cbor>::from_status(status).map(|error| error.to_string());
                assert_eq!(read(&arrived), read(&sent), "seed {seed}");
                assert_eq!(arrived.details(), sent.details(), "seed {seed}");
            }
        }
    }
}
