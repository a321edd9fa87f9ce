//! Tests the behaviour that `plain_grpc_like_tonic` does not change, and the warnings for users who migrate
//! from tonic. The `twin` module tests what it does change.

use gorums_core::testing::{Direction, Traffic};
use gorums_core::{Configuration, Updates};
use test_support::Log;
use tokio::time::{Instant, timeout};
use tracing::Level;

use super::*;
use crate::common::OnConfiguration;

static ONE_METHOD: Method<String, String> = Method::prost("plain.Desk.One", CallType::QuorumCall);

fn gorums_client(world: &World) -> Configuration {
    // This client rarely pings, so only the server can detect a silent connection.
    let builder = Configuration::builder().keepalive(3600 * SECOND, SECOND);
    builder.nodes([ADDRESS]).connector(world.network.clone()).connect_lazy().unwrap()
}

#[tokio::test(start_paused = true)]
async fn explicit_settings_win_in_either_order() {
    let explicit = |server: ServerBuilder| {
        let server = server.idle_timeout(2 * SECOND).keepalive(20 * SECOND, SECOND).drain_timeout(SECOND);
        server.max_message_size(1_000).max_concurrent_requests(1).drop_abandoned_handlers(false)
    };

    for is_first in [true, false] {
        let world = World::start(false, &|server| {
            if is_first {
                explicit(server).plain_grpc_like_tonic()
            } else {
                explicit(server.plain_grpc_like_tonic())
            }
        });

        timeout(SECOND, world.call(ONE, "sleep")).await.unwrap_err();
        assert_eq!(world.call(ONE, "long").await.unwrap_err().code(), Code::ResourceExhausted);
        assert_eq!(world.take_log(), ["sleep", "woke", "long"]);
        sleep(3 * SECOND).await;
        assert_eq!(world.server.stats().connections, 0, "idle");

        let _watch = world.send(MANY, &[], order("wait")).await;
        sleep(SECOND).await;
        world.faults.set(Direction::ToClient, Traffic::Hold);
        sleep(22 * SECOND).await;
        assert_eq!(world.server.stats().connections, 0, "silent");
        world.faults.set(Direction::ToClient, Traffic::Forward);

        let _watch = world.send(MANY, &[], order("wait")).await;
        sleep(SECOND).await;
        timeout(2 * SECOND, world.server.shutdown()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn gorums_clients_keep_their_timers_and_their_handlers() {
    let world = World::start(false, &ServerBuilder::plain_grpc_like_tonic);
    let client = gorums_client(&world);
    let call = |order: &str| client.quorum_call(&ONE_METHOD, order.to_owned());

    call("sleep").timeout(SECOND).all().await.unwrap_err();
    sleep(10 * SECOND).await;
    assert_eq!(world.take_log(), ["sleep", "woke"]);

    call("long").all().await.unwrap();
    world.faults.set(Direction::ToServer, Traffic::Hold);
    sleep(14 * SECOND).await;
    assert_eq!(world.server.stats().streams, 0);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_grpc_calls_for_longer_but_not_for_ever() {
    for (order, expected) in [("x", 1), ("sleep", 9), ("wait", 30)] {
        let world = World::start(false, &ServerBuilder::plain_grpc_like_tonic);
        let client = gorums_client(&world);

        let of_gorums = async {
            client.quorum_call(&ONE_METHOD, "sleep".to_owned()).no_timeout().all().await.unwrap_err();
        };
        let shutdown = async {
            sleep(SECOND).await;
            let start = Instant::now();
            world.server.shutdown().await;
            start.elapsed().as_secs()
        };

        let (of_gorums, of_grpc, took) =
            tokio::join!(timeout(3 * SECOND, of_gorums), world.call(MANY, order), shutdown);
        assert_eq!((of_gorums.is_ok(), of_grpc.is_ok(), took), (true, order != "wait", expected));
        assert_eq!(world.server.stats(), gorums_core::ServerStats::default());
    }
}

#[gorums_macros::service(package = "plain", crate = "::gorums_core")]
trait Feed {
    #[rpc(stream)]
    async fn list(&self, _order: String, mut updates: Updates<String>) -> Result<(), Status> {
        spawn(async move {
            for _ in 0..2 {
                sleep(SECOND).await;
                let _ = updates.send("late".to_owned()).await;
            }
        });
        Ok(())
    }
}

impl Feed for Desk {}

#[tokio::test(start_paused = true)]
async fn a_send_after_the_end_of_a_stream_is_warned_of_once() {
    let (log, _guard) = Log::capture(Level::WARN);
    for (is_like_tonic, replies, warnings) in [(false, 0, 1), (true, 2, 0)] {
        let world = World::start(false, &|server| {
            let server = server.add_service(FeedServer::new(Desk::default()));
            if is_like_tonic { server.plain_grpc_like_tonic() } else { server }
        });

        assert_eq!(world.call("/plain.Feed/List", "x").await.unwrap().len(), replies);
        world.call(MANY, "x").await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!(log.take_lines("plain_grpc_like_tonic").len(), warnings);
        world.assert_idle().await;
    }
}
