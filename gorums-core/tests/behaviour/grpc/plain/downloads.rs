//! Long responses: their throughput, and how they end when the server cuts them short.

use gorums_core::{Next, PeerId, ServerCall};
use tokio::time::Instant;

use super::*;
use crate::common::{MIB, MS};

/// The encoded length of one reply to the "long" or "flood" command.
const REPLY: usize = 100_009;

/// Makes a call on a new connection with the given stream window, and returns the response body.
async fn download(world: &World, path: &str, text: &str, window: usize, timeout: &str) -> h2::RecvStream {
    let io = world.network.connect(ADDRESS.into()).await.unwrap();
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(window as u32).initial_connection_window_size(16 << 20);
    let (mut client, connection) = builder.handshake::<_, Bytes>(io).await.unwrap();
    spawn(connection);

    let head = http::Request::post(format!("http://{ADDRESS}{path}")).header("grpc-timeout", timeout);
    let (response, mut requests) = client.send_request(head.body(()).unwrap(), false).unwrap();
    requests.send_data(command(text).into(), true).unwrap();
    response.await.unwrap().into_body()
}

/// Reads the rest of a body. Returns its length, along with the status code from the trailers or the reason
/// for the reset.
async fn read_rest(mut body: h2::RecvStream) -> (usize, Result<Code, Option<h2::Reason>>) {
    let mut len = 0;
    while let Some(data) = body.data().await {
        match data {
            Ok(data) => {
                len += data.len();
                body.flow_control().release_capacity(data.len()).unwrap();
            }
            Err(error) => return (len, Err(error.reason())),
        }
    }

    let trailers = body.trailers().await.unwrap().unwrap();
    (len, Ok(Status::from_header_map(&trailers).unwrap().code()))
}

#[tokio::test(start_paused = true)]
async fn deadline_never_sends_trailers_after_a_partial_message() {
    let world = World::start(false, &|server| server);
    for (path, text, window, expected) in [
        (ONE, "long", 30_000, (REPLY, Ok(Code::DeadlineExceeded))),
        (MANY, "flood", REPLY - 1, (REPLY, Ok(Code::DeadlineExceeded))),
        (MANY, "flood", REPLY, (REPLY, Ok(Code::DeadlineExceeded))),
        (MANY, "flood", REPLY + 5, (2 * REPLY, Ok(Code::DeadlineExceeded))),
        (MANY, "flood", 5 * REPLY / 2, (3 * REPLY, Ok(Code::DeadlineExceeded))),
    ] {
        let body = download(&world, path, text, window, "1S").await;
        sleep(2 * SECOND).await;
        assert_eq!(read_rest(body).await, expected, "{path} with a window of {window}");
    }

    // If the client never reads, the server discards the rest of the message and resets the stream.
    let body = download(&world, ONE, "long", 30_000, "1S").await;
    sleep(4 * SECOND).await;
    assert_eq!(read_rest(body).await.1, Err(Some(h2::Reason::CANCEL)));

    // If the window runs out in the middle of a long message's length prefix, the server does not have the
    // rest of that message to send, so it resets the stream.
    let body = download(&world, MANY, "flood", REPLY + 3, "1S").await;
    sleep(2 * SECOND).await;
    assert_eq!(read_rest(body).await.1, Err(Some(h2::Reason::CANCEL)));

    world.assert_idle().await;
}

#[tokio::test(start_paused = true)]
async fn ban_resets_a_stream_with_a_partially_sent_message() {
    let sender = Arc::new(Mutex::new(None::<PeerId>));
    let seen = sender.clone();
    let note_sender = move |call: ServerCall, next: Next| {
        *seen.lock().unwrap() = call.context().sender();
        next.run(call)
    };
    let world = World::start(false, &|server| server.interceptor(note_sender.clone()));
    let body = download(&world, ONE, "long", 30_000, "1H").await;
    sleep(SECOND).await;

    world.server.ban(sender.lock().unwrap().unwrap(), 60 * SECOND);
    sleep(10 * MS).await;

    assert_eq!(read_rest(body).await.1, Err(Some(h2::Reason::CANCEL)));
}

#[tokio::test(start_paused = true)]
async fn small_buffers_do_not_slow_downloads_on_a_high_latency_link() {
    let world = World::start(false, &ServerBuilder::plain_grpc_like_tonic);
    world.faults.set_link(80 * MS, 1_000_000_000);
    let mut body = download(&world, MANY, "flood", 8 * MIB, "1H").await;

    let start = Instant::now();
    let mut len = 0;
    while len < 8 * MIB {
        len += body.data().await.unwrap().unwrap().len();
    }

    // Transferring one window takes 67 ms. If the server paused to wait for the client, the download would
    // take an extra round trip.
    assert!(start.elapsed() < 80 * MS, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn deadline_does_not_discard_replies_buffered_for_a_slow_link_by_default() {
    let world = World::start(false, &|server| server);
    world.faults.set_link(MS, 2_000_000);

    let body = download(&world, MANY, "flood", 15 * REPLY, "1S").await;
    let (len, code) = read_rest(body).await;
    assert!(len >= 15 * REPLY, "{len}, {code:?}");
    assert_eq!(code, Ok(Code::DeadlineExceeded), "{len}, {code:?}");
}
