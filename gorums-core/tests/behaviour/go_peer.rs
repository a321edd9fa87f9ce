//! Tests our client and server against peers that behave like Gorums for Go v0.15.0 on the wire. Where
//! commit 3241d25b differs, they can imitate that too.
//!
//! The peers are written directly on top of HTTP/2, independently of the runtime's transport. The messages
//! that they send and expect come from the recording in `vectors/recorded.txt`.

mod binary_metadata;
mod client;
mod connections;
mod members;
mod numbered_streams;
mod our_client;
mod our_server;
mod ping_enforcement;
mod pings;
mod rejections;
mod server;
mod storage;
mod typed_errors;
mod warnings;

use bytes::BufMut;

/// The maximum frame size in grpc-go.
const FRAME: usize = 16_384;
/// The maximum message size in grpc-go.
const LIMIT: usize = 4 << 20;
const RECORDED_CALLS: [u32; 14] = [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

fn framed(message: &[u8]) -> Vec<u8> {
    let mut framed = vec![0];
    framed.put_u32(message.len() as u32);
    framed.extend_from_slice(message);
    framed
}

/// Splits an encoded envelope into its fields. Returns each field's number and its raw bytes, including the
/// key.
fn fields(mut message: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let mut fields = Vec::new();
    while let Some(&key) = message.first() {
        let mut rest = &message[1..];
        let number = prost::decode_length_delimiter(&mut rest).unwrap();
        let len = message.len() - rest.len() + if key & 7 == 2 { number } else { 0 };
        fields.push((key >> 3, message[..len].to_vec()));
        message = &message[len..];
    }
    fields
}

/// Returns a copy of a recorded message with its id replaced.
fn with_id(message: &[u8], id: u64) -> Vec<u8> {
    let mut fields = fields(message);
    let mut id_field = vec![0x08];
    prost::encode_length_delimiter(id as usize, &mut id_field).unwrap();
    fields[0].1 = id_field;
    fields.into_iter().flat_map(|(_, field)| field).collect()
}

/// Returns byte sequences that no node may send, each with a description.
fn bad_bytes() -> [(&'static str, Vec<u8>); 5] {
    [
        ("compressed", vec![1, 0, 0, 0, 1, 0]),
        ("too long", vec![0, 0xff, 0xff, 0xff, 0xff]),
        ("slightly too long, with an unreadable id", [&[0, 0, 0x40, 0, 1][..], &[0xff; 64]].concat()),
        ("not an envelope", framed(&[0x0a, 1, 0])),
        ("a method that is not UTF-8", framed(&[8, 1, 0x12, 1, 0xff])),
    ]
}
