//! Deadlines, cancellation, panics and shutdowns.

use gorums_core::PeerId;
use tokio::time::{Instant, timeout};

use super::*;

#[tokio::test(start_paused = true)]
async fn calls_run_concurrently_and_end_when_their_handlers_return() {
    for world in World::both(|server| server) {
        let start = Instant::now();
        let calls =
            PATHS.map(async |path| (world.call(path, "sleep").await.unwrap(), start.elapsed().as_secs()));
        let expected = ["sleep", "", "sleep", "sleep"].map(|reply| (vec![reply.to_owned()], 10));
        assert_eq!(futures_util::future::join_all(calls).await, expected);
        world.assert_idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_ends_the_call_but_not_its_handler() {
    for world in World::both(|server| server) {
        for path in PATHS {
            let start = Instant::now();
            let code = world.code(path, &[("grpc-timeout", "2S")], command("sleep")).await;
            assert_eq!(code, Code::DeadlineExceeded, "{path}");
            assert_eq!(start.elapsed().as_secs(), 2, "{path}");

            sleep(9 * SECOND).await;
            assert_eq!(world.take_log(), ["sleep", "woke"], "{path}");

            // If the deadline has already passed, the handler never starts.
            assert_eq!(
                world.code(path, &[("grpc-timeout", "0n")], command("x")).await,
                Code::DeadlineExceeded
            );
            assert!(world.take_log().is_empty(), "{path}");
        }
        world.assert_idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_handler_is_notified_and_dropped_if_configured() {
    for world in World::both(|server| server.drop_abandoned_handlers(true)) {
        for path in [ONE, MANY, JOIN] {
            for command in ["wait", "sleep"] {
                timeout(SECOND, world.call(path, command)).await.unwrap_err();
                world.assert_idle().await;
            }
            assert_eq!(world.take_log(), ["wait", "cancelled", "sleep"], "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reset_upload_is_not_treated_as_complete() {
    for world in World::both(|server| server) {
        for reason in [h2::Reason::CANCEL, h2::Reason::INTERNAL_ERROR, h2::Reason::NO_ERROR] {
            let (_response, mut requests) = world.open(JOIN, &[]).await;
            requests.send_data(command("half").into(), false).unwrap();
            sleep(SECOND).await;

            requests.send_reset(reason);
            world.assert_idle().await;
            assert_eq!(world.take_log(), ["broken"], "{reason:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_waits_for_a_slow_reader_until_the_deadline() {
    for world in World::both(|server| server.max_peer_memory(64 << 20)) {
        let response = world.send(MANY, &[("grpc-timeout", "2S")], command("flood")).await;
        sleep(SECOND).await;

        let sent = world.take_log().len();
        let memory = world.server.stats().peer_memory;
        assert!(sent < 40, "{sent} replies count as {memory} bytes");
        assert!(memory > (sent - 3) * 100_000, "{sent} replies count as {memory} bytes");

        sleep(2 * SECOND).await;
        assert_eq!(world.server.stats().handlers, 0);
        assert_eq!(read(response).await.1.code(), Code::DeadlineExceeded);
        world.assert_idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn stream_opens_before_first_reply_and_fails_on_shutdown() {
    for world in World::both(|server| server) {
        let request = Request::new(futures_util::stream::iter(["wait".to_owned()]));
        let mut replies =
            timeout(SECOND, tonic_client::open(&world.channel, MANY, request)).await.unwrap().unwrap();

        world.server.shutdown().await;
        assert_eq!(replies.message().await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(world.call(ONE, "late").await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(world.take_log(), ["wait", "cancelled"]);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_handlers_until_the_drain_timeout() {
    for (drain, succeeds) in [(20 * SECOND, true), (SECOND, false)] {
        // Choose a keepalive interval that sends no ping just as the connection closes. On the in-memory
        // network, writing the ping's acknowledgement would fail before the replies are read.
        for world in World::both(|server| server.drain_timeout(drain).keepalive(4 * SECOND, SECOND)) {
            let shutdown = async {
                sleep(SECOND).await;
                world.server.shutdown().await;
            };
            let (one, note, ()) = tokio::join!(world.call(ONE, "sleep"), world.call(NOTE, "sleep"), shutdown);
            assert_eq!([one.is_ok(), note.is_ok()], [succeeds; 2], "{one:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn panic_fails_only_its_own_call() {
    for world in World::both(|server| server) {
        for path in PATHS {
            assert_eq!(world.call(path, "panic").await.unwrap_err().code(), Code::Internal, "{path}");
            world.call(path, "x").await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ban_cancels_running_calls_and_rejects_new_ones() {
    for path in PATHS {
        let sender = Arc::new(Mutex::new(None::<PeerId>));
        let seen = sender.clone();
        let note_sender = move |call: gorums_core::ServerCall, next: gorums_core::Next| {
            *seen.lock().unwrap() = call.context().sender();
            next.run(call)
        };

        for world in World::both(|server| server.interceptor(note_sender.clone())) {
            let response = world.send(path, &[], command("wait")).await;
            sleep(SECOND).await;

            world.server.ban(sender.lock().unwrap().unwrap(), 60 * SECOND);
            assert_eq!(read(response).await.1.code(), Code::Cancelled, "{path}");
            assert_eq!(world.code(path, &[], command("x")).await, Code::PermissionDenied, "{path}");
            world.assert_idle().await;
        }
    }
}
