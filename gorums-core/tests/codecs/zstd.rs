//! Zstd compression, and the limit on the uncompressed size.

use gorums::testing::Cluster;
use gorums::{Cbor, Codec, Postcard, Prost, Server, ServerContext, Status, Zstd};

#[gorums_macros::service(codec = Zstd<Cbor, { 1 << 20 }>, package = "test")]
trait Texts {
    #[quorumcall]
    async fn echo(&self, ctx: &ServerContext, text: String) -> Result<String, Status>;
}

impl Texts for () {
    async fn echo(&self, _: &ServerContext, text: String) -> Result<String, Status> {
        Ok(text)
    }
}

#[tokio::test(start_paused = true)]
async fn messages_are_compressed_on_the_wire() {
    let server = |_| Server::builder().max_message_size(10_000).add_service(TextsServer::new(()));
    let mut cluster = Cluster::in_memory(2, server).await;
    let text = "a".repeat(100_000);
    assert_eq!(cluster.configuration().echo(text.clone()).all().await.unwrap(), text);
}

/// Compresses `text` into a frame that does not declare its size, as a streaming compressor does.
fn undeclared(text: &String) -> Vec<u8> {
    let mut compressor = ::zstd::bulk::Compressor::default();
    compressor.include_contentsize(false).unwrap();
    compressor.compress(&Postcard::encode(text).unwrap()).unwrap()
}

#[test]
fn size_limit_is_enforced_at_both_ends_regardless_of_declared_size() {
    type Small = Zstd<Postcard, 100>;

    let decode = |bytes: &[u8]| <Small as Codec<String>>::decode(bytes).map_err(|error| error.to_string());
    let fits = "a".repeat(99);
    let long = "a".repeat(100);
    let frame = Small::encode(&fits).unwrap();

    assert!(Small::encode(&long).is_err());
    assert!(Small::encoded_len(&long).is_err());

    assert!(decode(&Zstd::<Postcard>::encode(&long).unwrap()).unwrap_err().contains("the limit is 100"));
    for bytes in [undeclared(&long), frame.repeat(2), frame[..frame.len() - 1].to_vec()] {
        assert!(decode(&bytes).unwrap_err().contains("cannot be decompressed into 100 bytes"));
    }
    assert!(decode(b"plain text").unwrap_err().contains("not compressed"));

    assert_eq!(decode(&frame).unwrap(), fits);
    assert_eq!(decode(&undeclared(&fits)).unwrap(), fits);
}

#[test]
fn empty_message_round_trips() {
    let read: u64 = Zstd::<Prost>::decode(&Zstd::<Prost>::encode(&0_u64).unwrap()).unwrap();
    assert_eq!(read, 0);
}
