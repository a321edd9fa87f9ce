//! postcard rejects an enum variant that the receiver would misread, and no others.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::Debug;

use gorums::{CallType, Codec, MetadataMap, NodeErrorKind, Postcard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::round_trip::routes::{Api, Route, World, call_types};

macro_rules! messages {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[allow(dead_code, reason = "some variants only shift the others")]
        $item
    )*};
}

messages! {
    enum Command { Ping, #[serde(skip)] Tick, Get(u8), Delete(u8), Swap(u8, u8), Put { key: String } }
}

/// Checks twice, because the first check of a variant differs from later ones.
#[track_caller]
fn assert_rejected<T: Serialize + DeserializeOwned>(value: &T, variant: &str) {
    for _ in 0..2 {
        for error in [Postcard::encode(value).unwrap_err(), Postcard::encoded_len(value).unwrap_err()] {
            assert!(error.to_string().contains(&format!("would misread `{variant}`")), "{error}");
        }
    }
}

#[track_caller]
fn assert_kept<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let bytes = Postcard::encode(value).unwrap();
    assert_eq!(&<Postcard as Codec<T>>::decode(&bytes).unwrap(), value);
}

#[test]
fn rejects_every_variant_after_a_skipped_one() {
    assert_kept(&Command::Ping);
    assert_rejected(&Command::Get(1), "Command::Get");
    assert_rejected(&Command::Delete(1), "Command::Delete");
    assert_rejected(&Command::Swap(1, 2), "Command::Swap");
    assert_rejected(&Command::Put { key: "a".into() }, "Command::Put");
}

#[test]
fn rejects_shifted_variants_at_any_depth() {
    messages! {
        struct Batch { id: u8, commands: Vec<Result<Box<Command>, ()>> }
    }
    let batch = |command| Batch { id: 1, commands: vec![Ok(Box::new(Command::Ping)), Err(()), Ok(command)] };

    assert_kept(&batch(Box::new(Command::Ping)));
    assert_rejected(&batch(Box::new(Command::Get(1))), "Command::Get");
    assert_rejected(&batch(Box::new(Command::Swap(1, 2))), "Command::Swap");
    assert_rejected(&HashMap::from([(1, Some(Command::Get(1))), (2, None)]), "Command::Get");
}

#[test]
fn other_attributes_do_not_hide_a_shift() {
    messages! {
        enum Aliased { #[serde(skip)] Tick, #[serde(alias = "Fetch")] Get, Delete }
        enum Open { #[serde(skip)] Tick, Get, #[serde(other)] Unknown }
        enum Outgoing { #[serde(skip_deserializing)] Get, Delete }
    }

    assert_rejected(&Aliased::Get, "Aliased::Get");
    assert_rejected(&Open::Get, "Open::Get");
    assert_rejected(&Outgoing::Get, "Outgoing::Get");
}

#[test]
fn distinguishes_enums_with_the_same_name() {
    mod old {
        use super::*;

        messages! { pub(super) enum Command { Ping, Tick, Get(u8) } }
    }

    assert_kept(&old::Command::Get(1));
    assert_rejected(&(old::Command::Get(1), Command::Get(1)), "Command::Get");
}

#[test]
fn accepts_variants_that_keep_their_index() {
    messages! {
        enum Last { Get, Delete, #[serde(skip)] Tick }
        enum Incoming { #[serde(skip_serializing)] Tick, Get, Delete }
        #[serde(rename_all(serialize = "UPPERCASE"))]
        enum Renamed { #[serde(alias = "A", alias = "Z")] Get, #[serde(rename = "Remove")] Delete }
    }

    assert_kept(&[Last::Get, Last::Delete]);
    assert_kept(&[Incoming::Get, Incoming::Delete]);
    assert_kept(&[Renamed::Get, Renamed::Delete]);
    assert_kept(
        &(0..99).map(|key| (key, if key < 50 { Ok(key) } else { Err(()) })).collect::<HashMap<_, _>>(),
    );
}

#[test]
fn accepts_variant_that_the_receiver_converts() {
    fn upgrade<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
        Ok(match Record::deserialize(deserializer)? {
            Record::V1(key) => Record::V2(key.into()),
            current @ Record::V2(_) => current,
        })
    }

    messages! {
        enum Record { V1(u32), V2(u64) }
        struct Stored(#[serde(deserialize_with = "upgrade")] Record);
    }

    let bytes = Postcard::encode(&Stored(Record::V1(7))).unwrap();
    assert_eq!(<Postcard as Codec<Stored>>::decode(&bytes).unwrap(), Stored(Record::V2(7)));
}

#[test]
fn checks_each_variant_once() {
    thread_local!(static DECODED: Cell<usize> = const { Cell::new(0) });

    fn counted<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
        DECODED.set(DECODED.get() + 1);
        u8::deserialize(deserializer)
    }

    messages! {
        enum Counted { Get(#[serde(deserialize_with = "counted")] u8), Delete(#[serde(deserialize_with = "counted")] u8) }
    }

    for key in 0..100 {
        Postcard::encode(&Counted::Get(key)).unwrap();
        Postcard::encode(&Counted::Delete(key)).unwrap();
    }

    assert_eq!(DECODED.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn shifted_request_never_reaches_a_handler() {
    static API: Api<Command> = Api::new::<Postcard>();

    let no_metadata = MetadataMap::new();
    for route in [Route::Remote, Route::LocalNode] {
        let world = World::start(&API, route, &no_metadata).await;
        for kind in call_types() {
            let error = world.call(kind, Command::Get(1), &no_metadata).await.unwrap_err();

            let context = format!("{route:?}, {kind:?}: {error:#}");
            let is_upload = matches!(kind, CallType::Upload | CallType::QuorumUpload);
            assert!(is_upload || matches!(error.kind(), NodeErrorKind::Encode), "{context}");
            assert!(context.contains("would misread `Command::Get`"), "{context}");
            assert!(world.take_seen().is_empty(), "{context}");
        }
    }
}
