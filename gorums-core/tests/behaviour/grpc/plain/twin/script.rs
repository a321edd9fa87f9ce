//! Scripts to run against both servers. Handlers act only on whole seconds and all other events happen in
//! between, so no outcome depends on the order of simultaneous events.

use std::time::Duration;

use gorums_core::{Code, MetadataMap, Status};
use prost::Message;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tonic::metadata::MetadataValue;

use crate::grpc::plain::SECOND;

/// A message size that exceeds both servers' request limits.
const HUGE: usize = 5 << 20;

/// A group of calls that start together. The next round starts once they have all ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Round {
    pub(super) calls: Vec<Call>,
    pub(super) pause_before: Duration,
    pub(super) pause_within: Duration,
    /// The link's bandwidth in bytes per second, if it is limited.
    pub(super) request_rate: Option<u32>,
    pub(super) reply_rate: Option<u32>,
    /// Whether the server starts shutting down just after the calls have started.
    pub(super) shuts_down: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Unary,
    Stream,
    /// The handler returns immediately, and a spawned task sends the replies.
    SpawnedStream,
    Upload,
}

impl Kind {
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Unary => "/twin.Actor/Unary",
            Self::Stream | Self::SpawnedStream => "/twin.Actor/Stream",
            Self::Upload => "/twin.Actor/Upload",
        }
    }
}

/// Describes how the client and the handler behave during one call.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) kind: Kind,
    pub(super) has_token: bool,
    pub(super) requests: u64,
    pub(super) request_len: usize,
    pub(super) request_gap: Duration,
    /// An upload handler replies after reading this many requests, or when the upload ends.
    pub(super) requests_read: usize,
    /// The delay before each reply or failure.
    pub(super) work: Duration,
    /// The number of replies in a streaming call.
    pub(super) replies: u64,
    pub(super) reply_len: usize,
    pub(super) header_len: usize,
    /// The error to return, either after a stream's replies or instead of a single reply.
    pub(super) failure: Option<Failure>,
    pub(super) panics: bool,
    pub(super) deadline: Option<Duration>,
    pub(super) cancel_after: Option<Duration>,
}

impl Default for Call {
    fn default() -> Self {
        Self {
            kind: Kind::Unary,
            has_token: true,
            requests: 1,
            request_len: 0,
            request_gap: Duration::ZERO,
            requests_read: usize::MAX,
            work: Duration::ZERO,
            replies: 3,
            reply_len: 0,
            header_len: 0,
            failure: None,
            panics: false,
            deadline: None,
            cancel_after: None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    code: Code,
    text: &'static str,
    text_repeats: usize,
    details_len: usize,
    /// Whether the details follow the convention of holding an encoded `google.rpc.Status`.
    has_typed_details: bool,
    metadata_len: usize,
}

impl Failure {
    const SHORT: Self = Self {
        code: Code::NotFound,
        text: "no",
        text_repeats: 1,
        details_len: 0,
        has_typed_details: false,
        metadata_len: 0,
    };

    pub(super) fn status(self) -> Status {
        let text = self.text.repeat(self.text_repeats);
        let mut details = vec![0xfe; self.details_len];
        if self.has_typed_details {
            let detail = prost_types::Any { type_url: "example.com/twin.Why".into(), value: details };
            details = Vec::new();
            prost::encoding::int32::encode(1, &(self.code as i32), &mut details);
            prost::encoding::bytes::encode(3, &detail.encode_to_vec(), &mut details);
        }
        Status::with_details_and_metadata(self.code, text, details.into(), metadata(self.metadata_len))
    }
}

/// Returns metadata with a value of length `len`, a repeated key and a binary key, or an empty map if `len`
/// is 0.
pub(super) fn metadata(len: usize) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    if len > 0 {
        metadata.append("note", "n".repeat(len).parse().unwrap());
        metadata.append("note", "another, with spaces".parse().unwrap());
        metadata.append_bin("note-bin", MetadataValue::from_bytes(&[0, 0xff, 0x80, b'\n']));
    }
    metadata
}

pub(super) fn draw(seed: u64) -> Vec<Round> {
    let mut dice = Dice(StdRng::seed_from_u64(seed));
    let mut script: Vec<_> = (0..4).map(|_| dice.round()).collect();
    if dice.chance(0.5) {
        script.push(Round { calls: dice.calls(), shuts_down: true, ..Round::default() });
    }
    script
}

struct Dice(StdRng);

impl Dice {
    fn chance(&mut self, share: f64) -> bool {
        self.0.random_bool(share)
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.0).unwrap()
    }

    fn round(&mut self) -> Round {
        let pause_before = self.one_of(&[0, 0, 4, 11, 40, 3_600]) * SECOND;
        if self.chance(0.7) {
            let pause_within = self.one_of(&[0, 0, 2, 20, 100]) * SECOND;
            return Round { calls: self.calls(), pause_before, pause_within, ..Round::default() };
        }

        // The two servers divide a slow link among calls differently, so these rounds avoid timers that could
        // interrupt a transfer.
        let rate = Some(self.one_of(&[8_000, 25_000, 125_000]));
        let len = self.one_of(&[100_000, 900_000]);
        let call = Call { cancel_after: None, deadline: None, work: Duration::ZERO, ..self.call() };
        let call = Call { request_len: 0, reply_len: 0, request_gap: Duration::ZERO, ..call };
        if self.chance(0.3) {
            let calls = vec![Call { request_len: len, ..call }];
            return Round { calls, pause_before, request_rate: rate, ..Round::default() };
        }

        let calls = vec![Call { reply_len: len, deadline: self.chance(0.5).then_some(4 * SECOND), ..call }];
        Round { calls, pause_before, reply_rate: rate, ..Round::default() }
    }

    fn calls(&mut self) -> Vec<Call> {
        (0..self.one_of(&[1, 3, 8])).map(|_| self.call()).collect()
    }

    fn call(&mut self) -> Call {
        let kind = self.one_of(&[Kind::Unary, Kind::Unary, Kind::Stream, Kind::SpawnedStream, Kind::Upload]);
        let mut timer = |millis| {
            self.chance(0.25).then(|| self.one_of(&[0, 1, 3]) * SECOND + Duration::from_millis(millis))
        };
        let deadline = timer(500);
        let cancel_after = timer(750);

        Call {
            kind,
            deadline,
            cancel_after,
            has_token: self.chance(0.9),
            requests: if kind == Kind::Upload { self.one_of(&[1, 2, 4]) } else { 1 },
            request_len: self.one_of(&[0, 10, 10, 20_000, 300_000]),
            request_gap: self.one_of(&[0, 1]) * SECOND,
            requests_read: self.one_of(&[1, 2, usize::MAX, usize::MAX]),
            work: self.one_of(&[0, 0, 1, 2, 5]) * SECOND,
            replies: self.one_of(&[0, 1, 4]),
            reply_len: if self.chance(0.02) { HUGE } else { self.one_of(&[0, 10, 20_000, 300_000]) },
            header_len: self.one_of(&[0, 0, 10, 10_000]),
            // A spawned task cannot end its stream with an error, because `Updates` can only send replies.
            failure: (kind != Kind::SpawnedStream && self.chance(0.3)).then(|| self.failure()),
            panics: false,
        }
    }

    /// Generates a failure with at most one long field, because tonic's client accepts only 16 KiB of
    /// trailers.
    fn failure(&mut self) -> Failure {
        let short = Failure {
            code: Code::from_i32(self.0.random_range(1..=16)),
            text: self.one_of(&["", "no", " 100% \"größer\"\n\t{"]),
            text_repeats: 1,
            details_len: self.one_of(&[0, 0, 7]),
            has_typed_details: self.chance(0.3),
            metadata_len: self.one_of(&[0, 10]),
        };
        self.one_of(&[
            short,
            short,
            Failure { text: "long ", text_repeats: 1_400, ..short },
            Failure { details_len: 9_000, ..short },
            Failure { metadata_len: 10_000, ..short },
        ])
    }
}

/// Returns a short regression script for each difference that the random tests have found.
pub(super) fn once_different() -> Vec<(&'static str, Vec<Round>)> {
    let round = |call| Round { calls: vec![call], ..Round::default() };
    let unary = Call::default;
    let stream = || Call { kind: Kind::Stream, work: 5 * SECOND, ..unary() };
    let failing = |failure| vec![round(Call { failure: Some(failure), ..unary() })];
    let watch = Call { work: 100 * SECOND, cancel_after: Some(SECOND), ..stream() };
    let slow = |call| vec![Round { reply_rate: Some(25_000), ..round(call) }];
    let deadline = Some(SECOND * 3 / 2);

    vec![
        ("an idle client", vec![round(unary()), Round { pause_before: 60 * SECOND, ..round(unary()) }]),
        (
            "a pause in a stream",
            vec![Round { pause_within: 60 * SECOND, ..round(Call { work: 20 * SECOND, ..stream() }) }],
        ),
        ("a large reply", vec![round(Call { reply_len: HUGE, ..unary() })]),
        (
            "many watches",
            vec![Round { calls: [vec![watch; 1_030], vec![unary()]].concat(), ..Round::default() }],
        ),
        (
            "a call in a shutdown",
            vec![Round { shuts_down: true, ..round(Call { work: 9 * SECOND, ..unary() }) }],
        ),
        ("a stream in a shutdown", vec![Round { shuts_down: true, ..round(stream()) }]),
        ("a task that sends", vec![round(Call { kind: Kind::SpawnedStream, ..stream() })]),
        ("an abandoned handler", vec![round(Call { work: 9 * SECOND, deadline, ..unary() })]),
        ("a stream beyond its deadline", vec![round(Call { deadline, ..stream() })]),
        ("a slow reply beyond its deadline", slow(Call { reply_len: 3 << 20, deadline, ..unary() })),
        ("long headers", vec![round(Call { header_len: 10_000, ..unary() })]),
        ("long details", failing(Failure { details_len: 9_000, ..Failure::SHORT })),
        ("long trailers", failing(Failure { metadata_len: 10_000, ..Failure::SHORT })),
    ]
}
