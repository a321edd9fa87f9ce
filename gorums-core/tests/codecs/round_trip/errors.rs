//! Round trips of user-defined error types, with every code, ambiguity and size.

use std::fmt;
use std::marker::PhantomData;

use fastrand::Rng;
use gorums::wire::RpcStatus;
use gorums::{CallType, Cbor, Code, Codec, MetadataMap, Postcard, ServiceError, Zstd};
use prost::Message;
use prost_types::Any;
use serde::{Deserialize, Serialize};
use test_support::seeds;

use super::routes::{ROUTES, Route, TEXTS, TWO_WAY, World};
use super::shapes::{Sample, Shape, assert_none};

/// The documented size limit for an encoded error.
const MAX_ERROR: usize = 64 << 10;
/// How much of `MAX_ERROR` the error's name and ambiguity flag may take up.
const OVERHEAD: usize = 256;

/// The codes that do not reveal whether a request has taken effect.
const AMBIGUOUS_CODES: [Code; 5] =
    [Code::Unknown, Code::Internal, Code::DeadlineExceeded, Code::Cancelled, Code::DataLoss];

#[derive(Serialize, Deserialize)]
pub(super) struct Drawn<C> {
    code: i32,
    is_ambiguous: bool,
    shape: Shape,
    /// Pads the encoded error, and doubles as its message.
    padding: String,
    #[serde(skip)]
    codec: PhantomData<C>,
}

impl<C> Drawn<C> {
    pub(super) fn new(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let len = if rng.u8(..6) == 0 {
            MAX_ERROR - 2 * OVERHEAD + rng.usize(..3 * OVERHEAD)
        } else {
            rng.usize(..9)
        };
        let shape = Sample::draw(seed).intended;
        let padding = "x".repeat(len);
        Self { code: rng.i32(0..=16), is_ambiguous: rng.bool(), shape, padding, codec: PhantomData }
    }
}

impl<C> fmt::Display for Drawn<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.padding)
    }
}

impl<C: Codec<Self>> ServiceError for Drawn<C> {
    type Codec = C;
    const NAME: &str = "law.Drawn";

    fn code(&self) -> Code {
        self.code.into()
    }

    fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }
}

async fn violations<C: Codec<Drawn<C>>>() -> Vec<String> {
    let mut violations = Vec::new();
    let no_metadata = MetadataMap::new();
    for route in ROUTES {
        let world = World::start(&TEXTS, route, &no_metadata).await;
        for (seed, kind) in seeds(100).zip(TWO_WAY.into_iter().cycle()) {
            let sent = Drawn::<C>::new(seed);
            world.fail_with(sent.to_status());
            let error = world.call(kind, String::new(), &no_metadata).await.unwrap_err();

            let status = error.status().unwrap();
            let encoded = C::encode(&sent).ok();
            let is_right = if status.message().starts_with("could not encode the error law.Drawn") {
                let may_reject = encoded.is_none_or(|encoded| encoded.len() > MAX_ERROR - OVERHEAD);
                may_reject && status.code() == Code::Internal && error.is_ambiguous()
            } else {
                // The expected value is the result of encoding and decoding with the codec alone, which the
                // `messages` tests verify.
                let read = encoded.and_then(|encoded| C::decode(&encoded).ok());
                let values = |drawn: Drawn<C>| (drawn.code, drawn.is_ambiguous, drawn.shape, drawn.padding);

                // Two cases make an error ambiguous: an upload, whose chunks may already have had an effect,
                // and a forwarded error with an ambiguous code.
                let adds_ambiguity = matches!(kind, CallType::Upload | CallType::QuorumUpload)
                    || route == Route::Nested && AMBIGUOUS_CODES.contains(&status.code());
                // The message is truncated only when it is sent over the wire.
                let max_text = if route == Route::LocalNode { usize::MAX } else { MAX_ERROR };

                error.service_error().map(values) == read.map(values)
                    && status.code() == if sent.code == 0 { Code::Unknown } else { sent.code() }
                    && sent.padding.starts_with(status.message())
                    && status.message().len() == sent.padding.len().min(max_text)
                    && error.is_ambiguous() == (sent.is_ambiguous || adds_ambiguity)
            };

            if !is_right {
                violations
                    .push(format!("seed {seed}, {route:?}, {kind:?}: arrives as {:.200}", error.to_string()));
            }
        }
    }
    violations
}

#[tokio::test(start_paused = true)]
async fn typed_error_keeps_code_and_ambiguity_or_is_rejected() {
    assert_none(violations::<Cbor>().await);
    assert_none(violations::<Postcard>().await);
    assert_none(violations::<Zstd<Cbor>>().await);
}

#[test]
fn typed_error_is_first_status_detail_for_other_languages() {
    for sent in seeds(300).map(Drawn::<Cbor>::new) {
        let on_wire = RpcStatus::from_status(&sent.to_status());
        let details: Vec<_> =
            on_wire.details.into_iter().map(|detail| Any::decode(detail).unwrap()).collect();

        match details.first() {
            Some(first) => {
                assert_eq!(first.type_url, "type.googleapis.com/law.Drawn");
                assert_eq!(first.value, Cbor::encode(&sent).unwrap());
            }
            None => assert!(on_wire.message.starts_with(b"could not encode")),
        }
    }
}
