//! Go sees a user-defined error type as an ordinary status detail, in both directions.

use gorums_core::wire::Envelope;
use gorums_core::{Code, Next, Prost, Server, ServerCall, ServiceError};
use prost::Message;
use prost_types::Any;

use crate::common::{OnNode, spawn_tcp};
use crate::go_peer::client::GoClient;
use crate::go_peer::server::GoServer;
use crate::go_peer::storage::{READ_RPC, Storage};
use crate::vectors::read;

#[derive(PartialEq, Message, thiserror::Error)]
#[error("the leader is {leader}")]
struct NotLeader {
    #[prost(uint32, tag = "1")]
    leader: u32,
}

impl ServiceError for NotLeader {
    type Codec = Prost;
    const NAME: &str = "proto.NotLeader";

    fn code(&self) -> Code {
        Code::FailedPrecondition
    }

    fn is_ambiguous(&self) -> bool {
        false
    }
}

/// An error reply, declared with the protobuf field types that Go requires.
#[derive(PartialEq, Message)]
struct GoReply {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    method: String,
    #[prost(message, required, tag = "3")]
    status: GoStatus,
}

#[derive(PartialEq, Message)]
struct GoStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// Returns the reply that a Go handler sends after adding a `NotLeader` to its status with `WithDetails`.
fn refusal(id: u64) -> GoReply {
    let detail = Any { type_url: "type.googleapis.com/proto.NotLeader".into(), value: vec![8, 3] };
    let status = GoStatus { code: 9, message: "the leader is 3".into(), details: vec![detail] };
    GoReply { id, method: READ_RPC.name().into(), status }
}

#[tokio::test]
async fn go_client_finds_our_error_in_status_details() {
    let refuse = async |_: ServerCall, _: Next| Err(NotLeader { leader: 3 }.to_status());
    let server = Server::builder().add_service(Storage::default()).interceptor(refuse);
    let (address, _) = spawn_tcp(server).await;
    let mut peer = GoClient::open(address, &[]).await;

    let request = Envelope { message_seq_no: 1, method: READ_RPC.name().into(), ..Envelope::default() };
    peer.send(&request.encode_to_vec()).await;
    assert_eq!(GoReply::decode(peer.next().await.unwrap()).unwrap(), refusal(1));
}

#[tokio::test]
async fn our_client_decodes_error_from_go_status_details() {
    let server = GoServer::bind().await;
    let configuration = server.configuration();
    let answer = async {
        let mut peer = server.accept().await;
        let id = peer.receive().await.message_seq_no;
        peer.send(&refusal(id).encode_to_vec()).await;
        peer
    };

    let (result, _peer) = tokio::join!(configuration.node(1).unwrap().rpc(&READ_RPC, read("k")), answer);
    let error = result.unwrap_err();
    assert_eq!(error.service_error::<NotLeader>(), Some(NotLeader { leader: 3 }));
    assert!(!error.is_ambiguous());
}
