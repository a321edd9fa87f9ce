//! Round trips of requests and replies.

use fastrand::Rng;
use gorums::{Cbor, Codec, CodecError, MetadataMap, Postcard, Prost, Zstd};
use test_support::seeds;

use super::routes::{Api, ROUTES, Route, TEXTS, World, call_types};
use super::shapes::{Sample, Shape, assert_none};

fn round_trip<C: Codec<Shape>>(shape: &Shape) -> Result<Shape, CodecError> {
    C::decode(&C::encode(shape)?)
}

#[test]
fn cbor_round_trips_every_value_that_json_does() {
    let violations = seeds(3000).filter_map(|seed| {
        let sample = Sample::draw(seed);
        let arrived = round_trip::<Cbor>(&sample.sent);
        let is_right = arrived.as_ref().map_or(!sample.survives_json(), |shape| sample.may_arrive_as(shape));
        (!is_right).then(|| format!("seed {seed}: {:?} arrives as {arrived:?}", sample.sent))
    });
    assert_none(violations.collect());
}

#[test]
fn postcard_round_trips_or_rejects_each_value() {
    let violations = seeds(3000).filter_map(|seed| {
        let sample = Sample::draw(seed);
        let sent = format!("{:?}", sample.sent);

        // According to the docs, this shape uses attributes that are unsafe with postcard, and the shapes in
        // `needs_names` are rejected.
        if sent.contains("OneSided") {
            return None;
        }

        let needs_names =
            ["Json", "Guessed", "Internal", "Adjacent", "Untagged", "Flat", "Shifted", "lease: None"];
        let may_reject = needs_names.iter().any(|name| sent.contains(name));
        let arrived = round_trip::<Postcard>(&sample.sent);
        let is_right = arrived.as_ref().map_or(may_reject, |shape| *shape == sample.intended);
        (!is_right).then(|| format!("seed {seed}: {sent} arrives as {arrived:?}"))
    });
    assert_none(violations.collect());
}

#[tokio::test(start_paused = true)]
async fn every_route_delivers_same_value_as_direct_codec_round_trip() {
    static APIS: [Api<Shape>; 3] = [Api::new::<Cbor>(), Api::new::<Zstd<Cbor>>(), Api::new::<Postcard>()];

    let no_metadata = MetadataMap::new();
    for (api, round_trip) in APIS.iter().zip([round_trip::<Cbor>, round_trip::<Cbor>, round_trip::<Postcard>])
    {
        for route in ROUTES {
            let world = World::start(api, route, &no_metadata).await;
            for (seed, kind) in seeds(70).zip(call_types().cycle()) {
                let sent = Sample::draw(seed).intended;
                let read = round_trip(&sent);

                // Skip values that the codec itself changes. The tests above cover those.
                if read.as_ref().is_ok_and(|read| *read != sent) {
                    continue;
                }

                let result = world.call(kind, sent.clone(), &no_metadata).await;
                let seen: Vec<_> = world.take_seen().into_iter().map(|seen| seen.message).collect();
                let context = format!("seed {seed}, {route:?}, {kind:?}: {sent:?} gave {result:?}");

                match (result, read) {
                    (Err(error), Err(cause)) => {
                        assert!(seen.is_empty(), "{context}");
                        assert!(format!("{error:#}").contains(&cause.to_string()), "{context}");
                    }
                    (Ok(None), Err(_)) if route != Route::LocalNode => assert!(seen.is_empty(), "{context}"),
                    (result, _) => {
                        let expected_reply = (!kind.is_one_way()).then(|| sent.clone());
                        assert_eq!(result.ok(), Some(expected_reply), "{context}");
                        assert_eq!(seen, [sent], "{context}");
                    }
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn protobuf_of_any_length_round_trips() {
    static COMPRESSED: Api<String> = Api::new::<Zstd<Prost>>();

    let no_metadata = MetadataMap::new();
    for (api, route) in [&TEXTS, &COMPRESSED].into_iter().flat_map(|api| ROUTES.map(|route| (api, route))) {
        let world = World::start(api, route, &no_metadata).await;
        for (seed, kind) in seeds(35).zip(call_types().cycle()) {
            let mut rng = Rng::with_seed(seed);
            let sent = rng.char(..).to_string().repeat(rng.usize(..1 << (seed % 5 * 4)));

            let reply = world.call(kind, sent.clone(), &no_metadata).await.unwrap();
            assert!(world.take_seen()[0].message == sent, "seed {seed}, {route:?}, {kind:?}");
            assert!(reply == (!kind.is_one_way()).then_some(sent), "seed {seed}, {route:?}, {kind:?}");
        }
    }
}
