//! The standard gRPC health service, as seen by probes and watchers.

use std::time::Duration;

use futures_util::FutureExt;
use gorums_core::testing::{Direction, Traffic};
use gorums_core::{Code, Health};
use prost::Message;
use tokio::time::Instant;
use tonic::Streaming;
use tonic::transport::Channel;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::grpc::fixture::Fixture;

async fn check(channel: &Channel, service: &str) -> Result<ServingStatus, Code> {
    let request = HealthCheckRequest { service: service.into() };
    let checked = HealthClient::new(channel.clone()).check(request).await;
    checked.map(|response| response.into_inner().status()).map_err(|status| status.code())
}

async fn watch(channel: &Channel, service: &str) -> Streaming<HealthCheckResponse> {
    let request = HealthCheckRequest { service: service.into() };
    HealthClient::new(channel.clone()).watch(request).await.unwrap().into_inner()
}

/// Returns the next status update, or `None` if the stream has ended.
async fn next(watched: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    watched.message().await.unwrap().map(|response| response.status())
}

#[tokio::test(start_paused = true)]
async fn check_reports_serving_until_the_status_is_changed() {
    let health = Health::new();
    health.set_not_serving("test.Echo");
    let fixture = Fixture::new(|builder| builder.health(&health));
    let channel = fixture.channel();

    let checks = async {
        for service in ["", "test.Test", "grpc.health.v1.Health"] {
            assert_eq!(check(&channel, service).await, Ok(ServingStatus::Serving), "{service}");
        }
        assert_eq!(
            check(&channel, "test.Echo").await,
            Ok(ServingStatus::NotServing),
            "a status set before the server started should apply"
        );
        for unknown in ["test", "test.Test.Echo", "test.Nobody", "."] {
            assert_eq!(check(&channel, unknown).await, Err(Code::NotFound), "{unknown}");
        }

        health.set_not_serving("test.Test");
        health.set_serving("test.Echo");
        assert_eq!(check(&channel, "test.Test").await, Ok(ServingStatus::NotServing));
        assert_eq!(check(&channel, "test.Echo").await, Ok(ServingStatus::Serving));
        assert_eq!(check(&channel, Health::SERVER).await, Ok(ServingStatus::Serving), "should be unchanged");

        health.set_not_serving(Health::SERVER);
        assert_eq!(check(&channel, Health::SERVER).await, Ok(ServingStatus::NotServing));
    };
    // The server handles calls regardless of the health status that it reports.
    fixture.undisturbed(checks).await;

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn watchers_receive_every_status_change() {
    let health = Health::new();
    let fixture = Fixture::new(|builder| builder.health(&health));
    let channel = fixture.channel();

    let watches = async {
        let mut test = watch(&channel, "test.Test").await;
        let mut later = watch(&channel, "a.shard").await;
        assert_eq!(next(&mut test).await, Some(ServingStatus::Serving));
        assert_eq!(
            next(&mut later).await,
            Some(ServingStatus::ServiceUnknown),
            "the service may be added later"
        );

        health.set_serving("test.Test");
        health.set_not_serving("test.Test");
        assert_eq!(next(&mut test).await, Some(ServingStatus::NotServing));

        health.set_serving("a.shard");
        assert_eq!(next(&mut later).await, Some(ServingStatus::Serving));

        health.set_serving("test.Test");
        assert_eq!(next(&mut test).await, Some(ServingStatus::Serving));
    };
    fixture.undisturbed(watches).await;
    fixture.eventually("both watches end", |stats, _| stats.grpc_calls == 0).await;

    drop(channel);
    fixture.finish().await;
}

/// Watchers are notified when the server shuts down, and do not delay the shutdown.
#[tokio::test(start_paused = true)]
async fn shutdown_notifies_watchers_without_waiting_for_them() {
    let health = Health::new();
    health.set_not_serving("test.Echo");
    let drain = Duration::from_secs(30);
    let fixture = Fixture::new(|builder| builder.health(&health).drain_timeout(drain));
    let channel = fixture.channel();

    let mut watched = Vec::new();
    for service in ["", "test.Test", "a.shard", "test.Echo"] {
        let mut watch = watch(&channel, service).await;
        watched.push((service, next(&mut watch).await.unwrap(), watch));
    }
    let mut unread = Vec::new();
    for _ in 0..3 {
        unread.push(watch(&channel, "").await);
    }

    let start = Instant::now();
    let notifications = async {
        for (service, before, mut watch) in watched {
            if before == ServingStatus::Serving {
                assert_eq!(next(&mut watch).await, Some(ServingStatus::NotServing), "{service:?}");
            }
            assert_eq!(next(&mut watch).await, None, "{service:?}");
        }
        assert!(start.elapsed() < Duration::from_millis(100), "{:?}", start.elapsed());

        // Updating the status during the shutdown has no effect.
        health.set_serving(Health::SERVER);
        drop((channel, unread));
    };
    let took = fixture.finish_with(notifications).await;
    assert!(took < Duration::from_millis(100), "{took:?}");
}

/// A health check that arrives while the server is draining gets `NOT_SERVING`.
#[tokio::test(start_paused = true)]
async fn draining_server_reports_not_serving() {
    let health = Health::new();
    let fixture = Fixture::new(|builder| builder.health(&health));
    let mut client = fixture.raw().await;

    let mut check_status = async |to_shut_down: Option<&Fixture>| {
        if let Some(fixture) = to_shut_down {
            // Start the shutdown, but delay the GOAWAY so that the client can still make a call.
            fixture.faults.set(Direction::ToClient, Traffic::Delay(Duration::from_millis(50)));
            assert!(fixture.server.shutdown().now_or_never().is_none());
            client.drive(tokio::time::sleep(Duration::from_millis(10))).await;
        }

        let response = client.begin("/grpc.health.v1.Health/Check", &HealthCheckRequest::default(), None);
        let answer = client.answer(response).await;
        HealthCheckResponse::decode(&answer.data[5..]).unwrap().status()
    };

    assert_eq!(check_status(None).await, ServingStatus::Serving);
    assert_eq!(check_status(Some(&fixture)).await, ServingStatus::NotServing);

    drop(client);
    fixture.finish().await;
}
