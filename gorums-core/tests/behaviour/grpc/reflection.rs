//! The standard gRPC reflection service, in versions `v1` and `v1alpha`.

use futures_util::stream;
use gorums_core::{Code, Health, Server, ServerError};
use prost::Message;
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use test_support::Log;
use tonic::Status;
use tonic::transport::Channel;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
use tracing::Level;

use crate::grpc::fixture::Fixture;

fn describe_storage(package: &str) -> Vec<u8> {
    describe(package, "Storage")
}

/// Returns an encoded file descriptor set for a service that has no methods.
fn describe(package: &str, service: &str) -> Vec<u8> {
    let service = prost_types::ServiceDescriptorProto { name: Some(service.into()), ..Default::default() };
    let file = FileDescriptorProto {
        name: Some(format!("{package}.proto")),
        package: Some(package.into()),
        service: vec![service],
        ..Default::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec()
}

async fn ask(channel: &Channel, what: MessageRequest) -> Result<MessageResponse, Status> {
    let request = ServerReflectionRequest { message_request: Some(what), ..Default::default() };
    let mut client = ServerReflectionClient::new(channel.clone());
    let mut answers = client.server_reflection_info(stream::iter([request])).await?.into_inner();
    let ServerReflectionResponse { message_response, .. } = answers.message().await?.unwrap();
    Ok(message_response.unwrap())
}

async fn names(channel: &Channel) -> Vec<String> {
    let MessageResponse::ListServicesResponse(list) =
        ask(channel, MessageRequest::ListServices(String::new())).await.unwrap()
    else {
        panic!("expected a list of services")
    };

    let mut names: Vec<_> = list.service.into_iter().map(|service| service.name).collect();
    names.sort();
    names
}

#[tokio::test(start_paused = true)]
async fn lists_and_describes_services() {
    let one = describe_storage("one");
    let other = describe_storage("other");
    let both: [&[u8]; 2] = [&one, &other];
    let fixture = Fixture::new(|builder| builder.reflection(&both).unwrap().health(&Health::new()));
    let channel = fixture.channel();

    let queries = async {
        let listed = names(&channel).await;
        let expected = [
            "grpc.health.v1.Health",
            "grpc.reflection.v1.ServerReflection",
            "one.Storage",
            "other.Storage",
            "stream.Gorums",
        ];
        assert_eq!(listed, expected);

        for symbol in ["stream.Gorums", "stream.Gorums.NodeStream", "stream.Message.payload", "one.Storage"] {
            let found = ask(&channel, MessageRequest::FileContainingSymbol(symbol.into())).await.unwrap();
            let MessageResponse::FileDescriptorResponse(found) = found else { panic!("{symbol}: {found:?}") };
            let file = FileDescriptorProto::decode(&*found.file_descriptor_proto[0]).unwrap();
            assert_eq!(file.package(), symbol.split('.').next().unwrap());
        }

        let missing = ask(&channel, MessageRequest::FileContainingSymbol("no.Symbol".into())).await;
        assert_eq!(missing.unwrap_err().code(), Code::NotFound);
    };
    fixture.undisturbed(queries).await;

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn supports_v1alpha() {
    use tonic_reflection::pb::v1alpha::ServerReflectionRequest;
    use tonic_reflection::pb::v1alpha::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1alpha::server_reflection_request::MessageRequest;

    let fixture = Fixture::new(|builder| builder.reflection(&[]).unwrap());
    let channel = fixture.channel();

    let what = MessageRequest::FileContainingSymbol("stream.Gorums".into());
    let request = ServerReflectionRequest { message_request: Some(what), ..Default::default() };
    let mut client = ServerReflectionClient::new(channel.clone());
    let answers = client.server_reflection_info(stream::iter([request])).await.unwrap();
    assert!(answers.into_inner().message().await.unwrap().is_some());

    drop((client, channel));
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn warns_about_service_without_descriptors() {
    let (log, _guard) = Log::capture(Level::WARN);
    for (service, warnings) in [("Storage", 1), ("Test", 0)] {
        let fixture = Fixture::new(|builder| builder.reflection(&[&describe("test", service)]).unwrap());
        let lines = log.take_lines("reflection");
        assert_eq!(lines.len(), warnings, "{lines:?}");
        assert!(lines.iter().all(|line| line.contains("test.Test")), "{lines:?}");
        assert!(lines.iter().all(|line| line.contains(".proto")), "{lines:?}");
        fixture.finish().await;
    }
}

#[test]
fn rejects_invalid_descriptor_set() {
    let error = Server::builder().reflection(&[&describe_storage("one"), b"\x0a\xffnot a set"]).unwrap_err();
    assert!(matches!(error, ServerError::BadDescriptors { .. }));
    assert!(
        error.to_string().starts_with("the file descriptor set for reflection cannot be read: "),
        "{error}"
    );
}
