//! Access control for gRPC services, through the `on_connect` hook.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::{Code, ConnectRequest, Health, NodeId, Status};
use tokio::time::Instant;
use tonic::IntoRequest;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::common::{Text, text};
use crate::grpc::echo::{unary, unary_with};
use crate::grpc::fixture::Fixture;

const UNARY: &str = "/test.Echo/Unary";

/// Accepts all node streams and health probes. Other calls are accepted, rejected or left hanging, depending
/// on their `mood` header.
async fn hook(client: ConnectRequest) -> Result<(), Status> {
    match client.grpc_path() {
        None => Ok(()),
        Some(path) if path.starts_with("/grpc.health.v1.Health/") => Ok(()),
        Some(_) => match client.metadata().get("mood").map(|mood| mood.to_str().unwrap()) {
            Some("good") => Ok(()),
            Some("stuck") => std::future::pending().await,
            _ => Err(Status::unauthenticated("no good mood")),
        },
    }
}

fn with_mood(mood: &'static str) -> tonic::Request<Text> {
    let mut request = text("x").into_request();
    request.metadata_mut().insert("mood", mood.parse().unwrap());
    request
}

#[tokio::test(start_paused = true)]
async fn hook_runs_for_every_grpc_call() {
    let fixture = Fixture::new(|builder| builder.on_connect(hook).health(&Health::new()));
    let channel = fixture.channel();

    let calls = async {
        let status = unary(channel.clone(), UNARY, text("x")).await.unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated);
        assert_eq!(status.message(), "no good mood");
        assert_eq!(fixture.seen.peers.lock().unwrap().len(), 0, "the handler ran before the hook decided");

        unary_with(channel.clone(), UNARY, with_mood("good")).await.unwrap();
        HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await.unwrap();

        let start = Instant::now();
        let status = unary_with(channel.clone(), UNARY, with_mood("stuck")).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(start.elapsed().as_secs(), 5);

        let abandoned = unary_with(channel.clone(), UNARY, with_mood("stuck"));
        tokio::time::timeout(Duration::from_secs(1), abandoned).await.unwrap_err();
    };
    fixture.undisturbed(calls).await;
    fixture.eventually("all hooks end", |stats, _| stats.grpc_calls == 0).await;

    drop(channel);
    fixture.finish().await;
}

/// The hook can see which member the client claims to be.
#[tokio::test(start_paused = true)]
async fn hook_sees_the_claimed_node_id() {
    let claims = Arc::new(Mutex::new(Vec::new()));
    let recorded = claims.clone();
    let fixture = Fixture::new(|builder| {
        builder.on_connect(move |client| {
            recorded
                .lock()
                .unwrap()
                .push((client.claimed_id().map(NodeId::get), client.grpc_path().is_some()));
            async { Ok(()) }
        })
    });

    let channel = fixture.channel();
    let mut request = text("x").into_request();
    request.metadata_mut().insert("gorums-node-id", "7".parse().unwrap());
    unary_with(channel.clone(), UNARY, request).await.unwrap();
    assert_eq!(*claims.lock().unwrap(), [(Some(7), true)]);

    drop(channel);
    fixture.finish().await;
}
