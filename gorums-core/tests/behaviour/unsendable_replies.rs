//! If a node cannot send a reply, because it is too long or panics during encoding, other calls are
//! unaffected.

use std::time::Duration;

use crate::common::*;
use gorums_core::*;

/// A generous timeout whose only purpose is to turn a hang into a test failure.
const PATIENCE: Duration = Duration::from_secs(30);

const BIG: Method<Text, Text> = Method::prost("test.Big.Big", CallType::Rpc);

fn big_replies() -> impl Service {
    answering(&BIG, (), |_, _ctx, request: Text| async move {
        if request.text == "status" {
            return Err(Status::internal("x".repeat(request.number as usize)));
        }
        Ok(Text { text: "x".repeat(request.number as usize), number: 0 })
    })
}

/// Sends `request` to [`BIG`] while another call is running, and returns the results of both calls.
async fn call_big_during_other_call(request: Text) -> (Result<Text, NodeError>, Result<Text, NodeError>) {
    let test = Test::new(1);
    let (address, _) =
        spawn_tcp(Server::builder().add_service(big_replies()).add_service(test.clone())).await;
    let configuration = Configuration::builder().nodes([address]).connect_lazy().unwrap();
    let node = &configuration.nodes()[0];

    let other = node.rpc(&ECHO, text("release-sleep:500")).send();
    soon("seen", PATIENCE, || test.seen.texts.lock().unwrap().len() == 1).await;
    let big = node.rpc(&BIG, request).send().await;
    (big, other.await)
}

#[tokio::test]
async fn reply_near_size_limit_does_not_affect_other_calls() {
    let (big, other) = call_big_during_other_call(Text { text: String::new(), number: (4 << 20) - 10 }).await;
    assert!(other.is_ok(), "the other call failed: {:?}; the big call: {:?}", other.err(), big.err());
}

#[tokio::test]
async fn oversized_status_does_not_affect_other_calls() {
    let (big, other) = call_big_during_other_call(Text { text: "status".into(), number: 5 << 20 }).await;
    assert!(other.is_ok(), "the other call failed: {:?}; the big call: {:?}", other.err(), big.err());
}

/// A message that panics when it is encoded.
#[derive(Debug, Default, Clone, PartialEq)]
struct Bomb;

impl prost::Message for Bomb {
    fn encode_raw(&self, _: &mut impl bytes::BufMut) {
        panic!("cannot encode")
    }

    fn merge_field(
        &mut self,
        _: u32,
        _: prost::encoding::WireType,
        _: &mut impl bytes::Buf,
        _: prost::encoding::DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        10
    }

    fn clear(&mut self) {}
}

const BOMB: Method<Text, Bomb> = Method::prost("test.Bomb.Bomb", CallType::Rpc);

fn bomb_service() -> impl Service {
    answering(&BOMB, (), |_, _ctx, _request: Text| async move { Ok(Bomb) })
}

#[tokio::test]
async fn panic_while_encoding_reply_does_not_affect_other_calls() {
    let test = Test::new(1);
    let (address, _) =
        spawn_tcp(Server::builder().add_service(bomb_service()).add_service(test.clone())).await;
    let configuration = Configuration::builder().nodes([address]).connect_lazy().unwrap();
    let node = &configuration.nodes()[0];

    let other = node.rpc(&ECHO, text("release-sleep:300")).send();
    soon("seen", PATIENCE, || test.seen.texts.lock().unwrap().len() == 1).await;
    let bomb = node.rpc(&BOMB, text("")).send().await.unwrap_err();
    let other = other.await;

    assert!(other.is_ok(), "{:?} (bomb: {bomb:?})", other.err());
    assert!(
        matches!(bomb.kind(), NodeErrorKind::Status(status) if status.code() == Code::Internal),
        "{bomb:?}"
    );
}
