//! Differential tests for `plain_grpc_like_tonic`: a client that runs the same script against a tonic server
//! and a gorums server must observe the same results. Set `GORUMS_SEEDS=1000` to generate more scripts.

mod script;
mod services;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use gorums_core::MetadataMap;
use gorums_core::testing::{Direction, Faults, Traffic};
use test_support::seeds;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic_prost::ProstCodec;

use self::script::{Call, Kind, Round};
use self::services::{Actor, check_token};
use super::*;
use crate::common::Text;

/// The network delay, which makes the client's deadline expire before the server's, as on a real network.
const DELAY: Duration = Duration::from_millis(1);
/// A call that takes this long is considered hung.
const HANG: Duration = Duration::from_secs(1_000);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Twin {
    Tonic,
    Gorums,
}

/// The result of a call, as observed by the client. Long values are [abridged](abridge).
#[derive(Debug, Default, PartialEq)]
struct Seen {
    /// `None` if the call failed without a response.
    headers: Option<Vec<String>>,
    /// The number and text length of each reply.
    replies: Vec<(u64, usize)>,
    /// `None` if the client cancelled the call.
    code: Option<Code>,
    message: String,
    details: String,
    trailers: Vec<String>,
}

#[test]
fn client_observes_the_same_results_from_tonic_and_gorums() {
    for seed in seeds(12) {
        assert_same(&format!("GORUMS_SEEDS={seed}..={seed}"), &script::draw(seed));
    }
}

/// Replays fixed scripts, because a random run with only a few seeds would miss some of these regressions.
#[test]
fn previously_found_differences_stay_fixed() {
    let differing: Vec<_> = (script::once_different().into_iter())
        .filter(|(name, script)| std::panic::catch_unwind(|| assert_same(name, script)).is_err())
        .map(|(name, _)| name)
        .collect();
    assert!(differing.is_empty(), "{differing:?}");
}

fn assert_same(name: &str, script: &[Round]) {
    let [from_tonic, from_gorums] = [Twin::Tonic, Twin::Gorums].map(|twin| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(play(twin, script))
    });

    for ((round, tonic), gorums) in script.iter().zip(from_tonic).zip(from_gorums) {
        let (tonic_calls, tonic_running) = tonic;
        let (gorums_calls, gorums_running) = gorums;
        for (call, (tonic, gorums)) in round.calls.iter().zip(tonic_calls.iter().zip(&gorums_calls)) {
            let round = Round { calls: Vec::new(), ..round.clone() };
            assert_eq!(tonic, gorums, "{name}: left is tonic, right is gorums\n{call:?}\n{round:?}");
        }
        assert_eq!(tonic_running, gorums_running, "{name}: handlers still running after {round:?}");
    }
}

/// Checks the input-dependent rows in the table of differences in `grpc_modes.md`. Each case lists the status
/// codes from tonic and from gorums.
#[tokio::test(start_paused = true)]
async fn intended_differences_match_the_docs() {
    let [quick, slow, panicking] = [(0, false), (9, false), (0, true)].map(|(seconds, panics)| Call {
        work: seconds * SECOND,
        panics,
        ..Call::default()
    });
    let request = |number, len| framed(0, &Text { text: "x".repeat(len), number }.encode_to_vec());
    let cases = [
        (None, request(0, 5 << 20), &[Code::OutOfRange][..], Code::ResourceExhausted),
        (None, Vec::new(), &[Code::Internal][..], Code::Unimplemented),
        // The result depends on the tonic version, which `.ci/newest` updates.
        (None, request(0, 1).repeat(2), &[Code::Ok, Code::Internal][..], Code::Unimplemented),
        (Some(("grpc-timeout", "soon")), request(0, 1), &[Code::Ok][..], Code::Internal),
        (Some(("grpc-timeout", "1S")), request(1, 1), &[Code::Cancelled][..], Code::DeadlineExceeded),
        (None, request(2, 1), &[Code::Cancelled][..], Code::Internal),
    ];

    for twin in [Twin::Tonic, Twin::Gorums] {
        let actor = Actor::new(vec![quick.clone(), slow.clone(), panicking.clone()]);
        let (network, _) = start(twin, &actor, CancellationToken::new());
        for (header, body, from_tonic, from_gorums) in &cases {
            let headers = [header.as_slice(), &[("token", "1")]].concat();
            let (response, mut requests) = open(&network, Kind::Unary.path(), &headers).await;
            requests.send_data(body.clone().into(), true).unwrap();

            let code = match response.await {
                Ok(response) => read_response(response).await.1.code(),
                Err(reset) => Status::from_error(reset.into()).code(),
            };
            let is_expected =
                if twin == Twin::Tonic { from_tonic.contains(&code) } else { code == *from_gorums };
            assert!(is_expected, "{twin:?} {header:?} {} bytes: {code:?}", body.len());
        }
    }
}

fn start(twin: Twin, actor: &Actor, stop: CancellationToken) -> (Network, Faults) {
    let network = Network::new();
    let listener = network.listen(ADDRESS);
    let faults = listener.faults();
    let connections = relayed(listener);
    let stop = stop.cancelled_owned();

    if twin == Twin::Tonic {
        let server = tonic::transport::Server::builder().add_service(actor.clone());
        spawn(server.serve_with_incoming_shutdown(connections, stop));
    } else {
        let server = Server::builder()
            .add_service(actor.clone())
            .plain_grpc_like_tonic()
            .on_connect(async |client| check_token(client.metadata().as_ref()));
        spawn(server.with_incoming(connections).serve_with_shutdown(stop));
    }
    (network, faults)
}

/// Runs a script. For each round, returns what the client observed and how many handlers are still running.
async fn play(twin: Twin, script: &[Round]) -> Vec<(Vec<Seen>, usize)> {
    let actor = Actor::new(script.iter().flat_map(|round| round.calls.clone()).collect());
    let stop = CancellationToken::new();
    let (network, faults) = start(twin, &actor, stop.clone());

    let channel = tonic_client::channel(network, ADDRESS);
    let mut numbers = 0..;
    let mut all = Vec::new();

    for round in script {
        let [to_server, to_client] = [round.request_rate, round.reply_rate]
            .map(|rate| rate.map_or(Traffic::Delay(DELAY), Traffic::Limit));
        faults.set(Direction::ToServer, to_server);

        // Simulate a busy client, which reads nothing and therefore does not answer pings.
        let freeze = async |length| {
            faults.set(Direction::ToClient, Traffic::Hold);
            sleep(length).await;
            faults.set(Direction::ToClient, to_client);
        };
        freeze(round.pause_before).await;

        let events = async {
            sleep(SECOND / 4).await;
            if round.shuts_down {
                stop.cancel();
            }
            if !round.pause_within.is_zero() {
                freeze(round.pause_within).await;
            }
        };

        let calls =
            round.calls.iter().zip(&mut numbers).map(|(call, number)| observe(&channel, call, number));
        let (seen, ()) = tokio::join!(join_all(calls), events);

        // Give the remaining data from any cancelled call time to drain from a slow link.
        faults.set(Direction::ToServer, Traffic::Delay(DELAY));
        faults.set(Direction::ToClient, Traffic::Delay(DELAY));
        sleep(SECOND / 5).await;
        all.push((seen, actor.running()));
    }
    all
}

async fn observe(channel: &Channel, call: &Call, number: u64) -> Seen {
    let mut seen = Seen::default();
    match timeout(call.cancel_after.unwrap_or(HANG), perform(channel, call, number, &mut seen)).await {
        Ok(Ok(trailers)) => {
            seen.code = Some(Code::Ok);
            seen.trailers = entries(&trailers);
        }
        Ok(Err(status)) => {
            seen.code = Some(status.code());
            seen.trailers = entries(status.metadata());
            seen.message = abridge(status.message().as_bytes());
            seen.details = abridge(status.details());
        }
        Err(_) => assert!(call.cancel_after.is_some(), "{call:?} hangs"),
    }
    seen
}

/// Makes the call, records its headers and replies in `seen`, and returns its trailers.
async fn perform(
    channel: &Channel,
    call: &Call,
    number: u64,
    seen: &mut Seen,
) -> Result<MetadataMap, Status> {
    let len = call.request_len;
    let gap = call.request_gap;
    let requests = stream::iter(0..call.requests).then(move |index| async move {
        if index > 0 {
            sleep(gap).await;
        }
        Text { text: "q".repeat(len), number }
    });

    let mut request = Request::new(requests);
    if call.has_token {
        request.metadata_mut().insert("token", 1.into());
    }
    call.deadline.inspect(|deadline| request.set_timeout(*deadline));

    let mut client = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
    client.ready().await.unwrap();
    let codec = ProstCodec::<Text, Text>::default();
    let response = client.streaming(request, call.kind.path().parse().unwrap(), codec).await?;

    seen.headers = Some(entries(response.metadata()));
    let mut replies = response.into_inner();
    while let Some(reply) = replies.message().await? {
        seen.replies.push((reply.number, reply.text.len()));
    }
    Ok(replies.trailers().await?.unwrap_or_default())
}

/// Formats the metadata for comparison, omitting the headers that the docs list as different.
fn entries(metadata: &MetadataMap) -> Vec<String> {
    let is_compared = |key: &str| !["date", "content-length", "grpc-accept-encoding"].contains(&key);
    let mut entries: Vec<_> = metadata.as_ref().iter().filter(|(key, _)| is_compared(key.as_str())).collect();
    entries.sort_by_key(|(key, _)| key.as_str());
    entries.iter().map(|(key, value)| format!("{key}: {}", abridge(value.as_bytes()))).collect()
}

/// Summarizes a value as its first 60 bytes, its length and a checksum.
fn abridge(value: &[u8]) -> String {
    let sum = value.iter().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
    format!("{} ({} bytes, {sum:x})", value[..value.len().min(60)].escape_ascii(), value.len())
}
