//! Codecs for a service, for a method, and by themselves.

use gorums::testing::Cluster;
use gorums::{
    CallType, Cbor, Codec, CodecError, Method, Postcard, Prost, Server, ServerContext, Status, UploadMethod,
    Zstd,
};
use gorums_openraft::{Unsendable, check_command};

use crate::Outcome;

struct BigEndian;

impl Codec<u16> for BigEndian {
    fn encode(message: &u16) -> Result<Vec<u8>, CodecError> {
        Ok(message.to_be_bytes().into())
    }
    fn decode(bytes: &[u8]) -> Result<u16, CodecError> {
        Ok(u16::from_be_bytes(bytes.try_into()?))
    }
    fn encoded_len(_: &u16) -> Result<usize, CodecError> {
        Ok(2)
    }
}

#[gorums::service(codec = "cbor")]
trait Numbers {
    #[quorumcall]
    async fn swap(&self, ctx: &ServerContext, pair: (u8, bool)) -> Result<(bool, u8), Status>;
    #[quorumcall(codec = Zstd<BigEndian, 1024>)]
    async fn double(&self, ctx: &ServerContext, number: u16) -> Result<u16, Status>;
}

struct Calculator;

impl Numbers for Calculator {
    async fn swap(&self, _: &ServerContext, pair: (u8, bool)) -> Result<(bool, u8), Status> {
        Ok((pair.1, pair.0))
    }
    async fn double(&self, _: &ServerContext, number: u16) -> Result<u16, Status> {
        Ok(2 * number)
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_service() -> Outcome {
    let mut cluster =
        Cluster::in_memory(1, |_| Server::builder().add_service(NumbersServer::new(Calculator))).await;
    let nodes = cluster.configuration();
    assert_eq!(nodes.swap((1, true)).all().await?, (true, 1));
    assert_eq!(nodes.double(300).all().await?, 600);
    cluster.finish().await;
    Ok(())
}

#[test]
fn their_bytes() -> Result<(), CodecError> {
    assert_eq!(Cbor::encode(&(300, "a".to_owned(), ()))?, b"\x83\x19\x01\x2c\x61a\xf6");
    assert_eq!(Postcard::encode(&300_u16)?, [0xac, 2]);
    assert_eq!(Prost::encode(&300_u32)?, [8, 0xac, 2]);
    assert_eq!(BigEndian::decode_shared(vec![1, 44].into())?, 300);
    let _ = const { Method::<u16, u16>::with_codec::<BigEndian>("S.Get", CallType::Rpc) };
    let _ = const { UploadMethod::<u16, u16>::with_codec::<BigEndian>("S.Put", CallType::Upload) };
    Ok(())
}

#[test]
fn a_command_of_openraft() -> Result<(), Unsendable> {
    check_command(&Some("value".to_owned()))
}
