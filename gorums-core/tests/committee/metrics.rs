//! Metrics for bans and rejections.

use std::collections::HashMap;

use gorums::{PeerLimits, Server};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use tokio::time::sleep;

use crate::limits::start;
use crate::service::CallsNodeClient;
use crate::world::{World, id, settle};
use crate::{MS, SECOND};

#[tokio::test(start_paused = true)]
async fn bans_and_rejections_are_counted() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);

    // Each snapshot resets the counters.
    let read = || -> HashMap<_, _> {
        let all = recorder.snapshotter().snapshot().into_vec().into_iter();
        all.map(|(key, _, _, value)| (key.key().name().replace("gorums_server_", ""), value)).collect()
    };

    let server =
        Server::builder().metrics("first", 100 * MS).peer_limits(PeerLimits::new().requests_per_second(1));
    let [first, second, _third] = start(&World::default(), server).await;
    assert_eq!(read()["refused_connections_total"], DebugValue::Counter(0));

    second.node(1).who(0).await.unwrap();
    second.node(1).who(0).await.unwrap_err();
    first.system.server().ban(id(2), 5 * SECOND);
    first.system.server().unban(id(3));
    settle().await;

    let found = read();
    assert_eq!(found["refused_requests_total"], DebugValue::Counter(1));
    assert_eq!(found["bans_total"], DebugValue::Counter(1));
    assert_eq!(found["banned_peers"], DebugValue::Gauge(1.0.into()));
    assert!(matches!(found["refused_connections_total"], DebugValue::Counter(1..)));

    sleep(5 * SECOND).await;
    assert_eq!(read()["banned_peers"], DebugValue::Gauge(0.0.into()));

    first.system.server().ban(id(3), SECOND);
    first.system.stop().await.unwrap();
    assert_eq!(read()["bans_total"], DebugValue::Counter(1), "final counts are published on shutdown");
}
