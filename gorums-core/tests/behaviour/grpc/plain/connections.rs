//! Tests when a server with default settings closes a gRPC client's connection, and when it must keep it
//! open.

use futures_util::future::join_all;
use gorums_core::testing::{Direction, Traffic};
use tokio::time::timeout;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(start_paused = true)]
async fn slow_reply_is_not_interrupted_while_it_makes_progress() {
    for (len, rate) in [(2_000_000, 125_000), (900_000, 25_000), (200_000, 5_000), (50_000, 5_000)] {
        for idle in [5 * SECOND, HOUR] {
            let world = World::start(false, &|server| server.idle_timeout(idle));
            world.faults.set(Direction::ToClient, Traffic::Limit(rate));

            let reply = world.call(ONE, &"x".repeat(len)).await.map(|replies| replies[0].len());
            assert_eq!(reply.map_err(|status| status.code()), Ok(len), "{rate} bytes per second, {idle:?}");

            sleep(8 * SECOND).await;
            assert_eq!(world.server.stats().connections, usize::from(idle == HOUR), "{len} at {rate}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_client_is_disconnected_after_the_expected_transfer_time() {
    for (len, limit) in [(1, 14 * SECOND), (3_000_000, 300 * SECOND)] {
        let world = World::start(false, &|server| server.idle_timeout(HOUR));
        world.call(ONE, "x").await.unwrap();
        sleep(SECOND).await;

        world.faults.set(Direction::ToClient, Traffic::StopReading);
        timeout(limit, world.call(ONE, &"x".repeat(len))).await.unwrap_err();
        assert_eq!(world.server.stats().connections, 0, "{len}");
    }
}

#[tokio::test(start_paused = true)]
async fn early_rejections_do_not_close_the_connection() {
    let world =
        World::start(false, &|server| server.on_connect(async |_| Err(Status::unauthenticated("no"))));
    let io = world.network.connect(ADDRESS.into()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(io).await.unwrap();
    spawn(connection);

    for _ in 0..3 {
        // The server rejects each call as soon as it sees the headers, before the request body arrives.
        world.faults.set(Direction::ToClient, Traffic::Hold);
        let head = || http::Request::post(format!("http://{ADDRESS}{ONE}")).body(()).unwrap();
        let mut calls: Vec<_> = (0..500).map(|_| client.send_request(head(), false).unwrap()).collect();
        sleep(SECOND / 10).await;

        for (_, requests) in &mut calls {
            requests.send_data(command("x").into(), true).unwrap();
        }
        sleep(SECOND / 10).await;
        world.faults.set(Direction::ToClient, Traffic::Forward);

        for (response, _) in calls {
            assert_eq!(read(response).await.1.code(), Code::Unauthenticated);
        }
    }

    sleep(SECOND).await;
    assert_eq!(world.server.stats().connections, 1);
}

#[tokio::test(start_paused = true)]
async fn timeouts_during_a_server_stall_do_not_close_the_connection() {
    let world = World::start(false, &|server| server);

    let stall = async {
        sleep(SECOND).await;
        world.faults.set(Direction::ToServer, Traffic::Hold);
        join_all((0..200).map(|_| timeout(SECOND, world.call(ONE, "x")))).await;
        sleep(SECOND).await;
        world.faults.set(Direction::ToServer, Traffic::Forward);
    };
    let (result, ()) = tokio::join!(world.call(ONE, "sleep"), stall);
    result.unwrap();
}

#[tokio::test(start_paused = true)]
async fn flood_of_resets_or_excess_streams_closes_the_connection() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let frame = |kind, flags, stream: u32, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags], &stream.to_be_bytes()[..], payload].concat()
    };
    // A POST request to `/`, encoded with HPACK's static table.
    let headers = |stream| frame(1, 4, stream, &[0x83, 0x86, 0x84]);
    let reset = |stream| frame(3, 0, stream, &8_u32.to_be_bytes());

    for (is_like_tonic, resets) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::start(false, &|server| {
            if is_like_tonic { server.plain_grpc_like_tonic() } else { server }.max_streams(8)
        });
        let flood = (0..3_000).map(|index| 2 * index + 1).flat_map(|stream| {
            if resets { [headers(stream), reset(stream)].concat() } else { headers(stream) }
        });

        let mut io = world.network.connect(ADDRESS.into()).await.unwrap();
        io.write_all(&[PREFACE, &frame(4, 0, 0, &[])].concat()).await.unwrap();
        sleep(SECOND / 10).await;
        assert_eq!(world.server.stats().connections, 1);

        // The write fails if the server has already closed the connection.
        let _ = io.write_all(&flood.collect::<Vec<_>>()).await;
        let closed = timeout(SECOND, copy(&mut io, &mut sink())).await;
        assert!(closed.is_ok(), "like tonic: {is_like_tonic}, resets: {resets}");
    }
}
