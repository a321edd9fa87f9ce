//! Tests the wire format against bytes recorded from Go Gorums, and against corrupted and arbitrary input.

use bytes::{BufMut, Bytes};
use gorums_core::wire::{Cut, DecodeError, Entry, Envelope, FrameError, Messages, RpcStatus};
use gorums_core::{Code, Initiator, MessageId};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use prost::Message;

use crate::vectors::{Payload, Vector, recorded};

const LIMIT: usize = 4 << 20;

/// Passes a vector through the frame reader, and returns the message without its length prefix.
fn unframe(vector: &Vector) -> Bytes {
    let mut messages = Messages::new(LIMIT);
    messages.add(vector.framed().into());
    let message = messages.next_message().unwrap().unwrap();
    assert_eq!(messages.next_message(), Ok(None));
    message
}

fn entries(vector: &Vector) -> Vec<Entry> {
    let entry =
        |(key, value): &(String, Vec<u8>)| Entry { key: key.clone().into(), value: value.clone().into() };
    vector.entries.iter().map(entry).collect()
}

#[test]
fn recording_is_complete() {
    let vectors = recorded();
    assert_eq!(vectors.len(), 58);

    let mut sections: Vec<_> = vectors.iter().map(|vector| vector.section).collect();
    sections.dedup();
    let without_messages = [1, 16, 17, 22, 25];
    assert_eq!(sections, (1..=26).filter(|section| !without_messages.contains(section)).collect::<Vec<_>>());

    assert_eq!(vectors.iter().filter(|vector| vector.by_client).count(), 29);
    assert_eq!(vectors.iter().map(|vector| vector.bytes.len()).max(), Some(40_049));
}

#[test]
fn every_recorded_message_decodes_to_its_fields() {
    for vector in recorded() {
        let envelope = Envelope::from_message(unframe(&vector)).unwrap();
        assert_eq!(envelope.message_seq_no, vector.seq, "{vector:?}");
        assert_eq!(envelope.method_name(), vector.method);

        let status = envelope.status.as_ref().map(|status| {
            assert_eq!(status.details, Vec::<Bytes>::new());
            (status.code, String::from_utf8(status.message.to_vec()).unwrap())
        });
        assert_eq!(status, vector.status);

        assert_eq!(envelope.entry, entries(&vector));
        assert_eq!(envelope.timeout(), None);

        match &vector.payload {
            None => assert!(envelope.payload.is_empty()),
            Some(text) => {
                let by_initiator = MessageId::from_wire(vector.seq).initiator() == sender(&vector);
                let payload = Payload::decode(&vector.method, !by_initiator, envelope.payload.clone());
                assert_eq!(payload.to_string(), *text);
                assert_eq!(payload.encode(), envelope.payload);
            }
        }
    }
}

fn sender(vector: &Vector) -> Initiator {
    if vector.by_client { Initiator::Client } else { Initiator::Server }
}

#[test]
fn every_recorded_message_encodes_to_its_bytes() {
    for vector in recorded() {
        let bytes = unframe(&vector);
        let decoded = Envelope::from_message(bytes.clone()).unwrap();
        let built = Envelope {
            message_seq_no: vector.seq,
            method: vector.method.clone().into(),
            status: vector.status.clone().map(|(code, message)| RpcStatus {
                code,
                message: message.into(),
                details: Vec::new(),
            }),
            entry: entries(&vector),
            payload: decoded.payload.clone(),
        };

        assert_eq!(built, decoded);
        assert_eq!(built.encode_to_vec(), vector.bytes);

        let mut framed = vec![0];
        framed.put_u32(built.encoded_len() as u32);
        built.encode(&mut framed).unwrap();
        assert_eq!(framed, vector.framed());
    }
}

#[test]
fn decoding_does_not_copy_payload() {
    for vector in recorded().iter().filter(|vector| vector.payload.is_some()) {
        let framed = Bytes::from(vector.framed());
        let range = framed.as_ptr_range();
        let mut messages = Messages::new(LIMIT);
        messages.add(framed.clone());

        let envelope = Envelope::from_message(messages.next_message().unwrap().unwrap()).unwrap();

        assert!(range.contains(&envelope.payload.as_ptr()));
        assert!(range.contains(&envelope.method.as_ptr()));
    }
}

#[test]
fn recorded_statuses_round_trip() {
    let mut codes = Vec::new();
    for vector in recorded() {
        let envelope = Envelope::from_message(vector.bytes.clone()).unwrap();
        let Some(rpc_status) = envelope.status else { continue };
        let status = rpc_status.to_status();
        assert_eq!(status.message(), vector.status.unwrap().1);
        assert_eq!(RpcStatus::from_status(&status), rpc_status);
        codes.push(status.code());
    }

    let numbers: Vec<_> = codes.into_iter().map(|code: Code| code as i32).collect();
    assert_eq!(numbers, [5, 2, 12, 12, 2, 5, 5]);
}

#[test]
fn status_details_round_trip() {
    let details = vec![Bytes::from_static(b"\x0a\x03a/b\x12\x01x"), Bytes::from_static(b"\x0a\x03c/d")];
    let status = RpcStatus { code: 9, message: "no".into(), details };
    assert_eq!(RpcStatus::from_status(&status.to_status()), status);
}

#[test]
fn recorded_entries_convert_to_metadata() {
    let metadata_in = |section| {
        let vector =
            recorded().into_iter().find(|vector| vector.section == section && !vector.entries.is_empty());
        Envelope::metadata(&Envelope::from_message(vector.unwrap().bytes).unwrap().entry)
    };

    assert_eq!(metadata_in(14).get_all("x-trace").iter().collect::<Vec<_>>(), ["abc", "def"]);
    assert_eq!(metadata_in(21).get("x-back").unwrap(), "yes");
}

#[test]
fn many_metadata_entries_do_not_panic() {
    let entries: Vec<Entry> =
        (0..40_000).map(|n| Entry { key: format!("k{n}").into(), value: "v".into() }).collect();
    let _ = Envelope::metadata(&entries);
}

#[test]
fn message_id_identifies_initiator() {
    for vector in recorded() {
        let is_callback = vector.seq >= 1 << 63;
        let initiator = if is_callback { Initiator::Server } else { Initiator::Client };
        let id = MessageId::from_wire(vector.seq);
        assert_eq!(id.initiator(), initiator);
        assert_eq!(id.to_wire(), vector.seq);
    }
}

#[test]
fn accepts_unusual_but_valid_encodings() {
    let decode = |bytes: &'static [u8]| Envelope::from_message(Bytes::from_static(bytes));
    assert_eq!(decode(b"").unwrap(), Envelope::default());

    // Fields may be out of order, the last value of a repeated scalar wins, and unknown fields are ignored.
    let envelope = decode(b"\x2a\x01x\x12\x01m\x08\x01\x08\x02\x32\x01?\x38\x07\x3d\0\0\0\0").unwrap();
    assert_eq!(envelope.message_seq_no, 2);
    assert_eq!(envelope.method_name(), "m");
    assert_eq!(&*envelope.payload, &b"x"[..]);

    // An explicit OK status, which ends a streaming call, is distinct from a missing status.
    let end = decode(b"\x08\x01\x1a\0").unwrap();
    assert_eq!(end.status, Some(RpcStatus::default()));
    assert_eq!(end.encode_to_vec(), b"\x08\x01\x1a\0");

    // A code that gRPC does not define becomes `Unknown`.
    assert_eq!(decode(b"\x1a\x02\x08\x63").unwrap().status.unwrap().to_status().code(), Code::Unknown);
}

#[test]
fn reads_empty_messages() {
    let read = read_stream([Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 0]), Bytes::from_static(&[0])]);
    assert_eq!(read, Ok(vec![Bytes::new(), Bytes::new()]));
}

#[test]
fn rejects_malformed_envelopes() {
    let cases: [(&str, &[u8]); 9] = [
        ("a field number of 0", b"\x00\x01"),
        ("an id encoded as a string", b"\x0a\x01x"),
        ("a method encoded as a number", b"\x10\x01"),
        ("a length past the end", b"\x2a\x05xx"),
        ("a length of 2^64 - 1", b"\x2a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        ("an unterminated varint", b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"),
        ("an unmatched end of group", b"\x0c"),
        ("an unterminated group", b"\x3b"),
        ("a malformed status", b"\x1a\x02\x0a\x05"),
    ];
    for (what, bytes) in cases {
        let decoded = Envelope::from_message(Bytes::from_static(bytes));
        assert!(matches!(decoded, Err(DecodeError::Malformed(_))), "{what}: {decoded:?}");
    }

    let decoded = Envelope::from_message(Bytes::from_static(b"\x12\x02\xff\xfe"));
    assert_eq!(decoded, Err(DecodeError::Method));

    // Deeply nested groups cause an error rather than a stack overflow.
    assert!(Envelope::from_message(vec![0x3b; 1 << 20].into()).is_err());
}

/// Decodes a message and accesses it in every way that the runtime does. Returns whether it is a valid
/// envelope.
fn try_decode(message: Bytes) -> bool {
    let Ok(envelope) = Envelope::from_message(message) else {
        return false;
    };
    let _ = (envelope.method_name(), envelope.timeout(), Envelope::metadata(&envelope.entry));
    if let Some(status) = &envelope.status {
        let _ = RpcStatus::from_status(&status.to_status());
    }

    // A decoded envelope survives being encoded and decoded again.
    assert_eq!(Envelope::from_message(envelope.encode_to_vec().into()), Ok(envelope));
    true
}

/// An oversized message is skipped and its neighbours are still read, however the stream is split into
/// pieces.
#[test]
fn oversized_message_is_skipped() {
    let framed = |len: usize, byte: u8| {
        let mut data = vec![0];
        data.extend_from_slice(&(len as u32).to_be_bytes());
        data.resize(5 + len, byte);
        data
    };

    let limit = 100;
    let stream =
        [framed(3, 1), framed(limit + 1, 2), framed(limit, 3), framed(1_000, 4), framed(0, 0)].concat();

    for piece in [1, 4, 5, 6, 69, 70, 71, 200, 5_000] {
        let mut messages = Messages::new(limit);
        let mut whole = Vec::new();
        let mut skipped = Vec::new();
        for data in stream.chunks(piece) {
            messages.add(Bytes::copy_from_slice(data));
            while let Some(cut) = messages.next_cut().unwrap() {
                match cut {
                    Cut::Message(message) => whole.push(message.len()),
                    Cut::TooLong { head, len, limit: 100 } => skipped.push((head.len(), head[0], len)),
                    Cut::TooLong { limit, .. } => panic!("{limit}"),
                }
            }
        }

        assert_eq!(whole, [3, 100, 0], "pieces of {piece}");
        assert_eq!(skipped, [(64, 2, 101), (64, 4, 1_000)], "pieces of {piece}");
    }

    let mut messages = Messages::new(2);
    messages.add(framed(7, 9).into());
    let cut = messages.next_cut().unwrap().unwrap();
    assert_eq!(cut, Cut::TooLong { head: Bytes::from_static(&[9; 7]), len: 7, limit: 2 });
    assert_eq!(messages.next_cut(), Ok(None));

    messages.add(framed(128, 0).into());
    assert_eq!(messages.next_cut(), Err(FrameError::TooLong { len: 128, limit: 2 }));
}

fn read_stream(pieces: impl IntoIterator<Item = Bytes>) -> Result<Vec<Bytes>, FrameError> {
    let mut messages = Messages::new(LIMIT);
    let mut read = Vec::new();
    for piece in pieces {
        messages.add(piece);
        while let Some(message) = messages.next_message()? {
            read.push(message);
        }
    }
    Ok(read)
}

fn short_vectors() -> impl Strategy<Value = Vector> {
    select(recorded()).prop_map(|mut vector| {
        // Truncate the long message, which would only make a failing case hard to read.
        vector.bytes.truncate(vector.bytes.len().min(200));
        vector.prefix[1..].copy_from_slice(&(vector.bytes.len() as u32).to_be_bytes());
        vector
    })
}

#[derive(Clone, Debug)]
enum Mutation {
    Flip(Index, u8),
    Set(Index, u8),
    Insert(Index, u8),
    Remove(Index),
    Double(Index, Index),
}

impl Mutation {
    fn apply(&self, bytes: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        match self {
            Self::Flip(at, bit) => {
                let at = at.index(bytes.len());
                bytes[at] ^= 1 << (bit % 8);
            }
            Self::Set(at, byte) => {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            Self::Insert(at, byte) => bytes.insert(at.index(bytes.len() + 1), *byte),
            Self::Remove(at) => {
                bytes.remove(at.index(bytes.len()));
            }
            Self::Double(from, to) => {
                let from = from.index(bytes.len());
                let to = to.index(bytes.len());
                let part = bytes[from.min(to)..=from.max(to)].to_vec();
                bytes.splice(to..to, part);
            }
        }
    }
}

fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
    let mutation = prop_oneof![
        (any::<Index>(), 0..8_u8).prop_map(|(at, bit)| Mutation::Flip(at, bit)),
        (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Mutation::Insert(at, byte)),
        any::<Index>().prop_map(Mutation::Remove),
        (any::<Index>(), any::<Index>()).prop_map(|(from, to)| Mutation::Double(from, to)),
    ];
    prop::collection::vec(mutation, 1..6)
}

#[test]
fn truncated_message_decodes_or_fails_cleanly() {
    let mut envelopes = 0;
    let mut errors = 0;
    for vector in recorded() {
        for len in 0..vector.bytes.len().min(300) {
            if try_decode(vector.bytes.slice(..len)) { envelopes += 1 } else { errors += 1 }
        }
        for len in 0..vector.framed().len().min(300) {
            assert_eq!(
                read_stream([vector.framed()[..len].to_vec().into()]),
                Ok(Vec::new()),
                "cut to {len} bytes"
            );
        }
    }

    // Truncating between two fields leaves a valid envelope. Each message has a few such positions, and many
    // more that are invalid.
    assert!(envelopes > 100, "{envelopes} {errors}");
    assert!(errors > 10 * envelopes, "{envelopes} {errors}");
}

#[test]
fn single_bit_errors_do_not_panic() {
    for vector in recorded() {
        for bit in 0..8 * vector.framed().len().min(300) {
            let mut framed = vector.framed();
            framed[bit / 8] ^= 1 << (bit % 8);
            if let Ok(messages) = read_stream([framed.into()]) {
                for message in messages {
                    try_decode(message);
                }
            }
        }
    }
}

proptest! {
    #[test]
    fn mutated_message_does_not_panic(vector in short_vectors(), mutations in mutations()) {
        let mut bytes = vector.bytes.to_vec();
        for mutation in &mutations {
            mutation.apply(&mut bytes);
        }
        try_decode(bytes.into());
    }

    #[test]
    fn mutated_stream_reads_the_same_however_it_is_split(
        vectors in prop::collection::vec(short_vectors(), 1..5),
        mutations in mutations(),
        cuts in prop::collection::vec(1..300_usize, 1..10),
    ) {
        let mut stream = vectors.iter().flat_map(Vector::framed).collect::<Vec<_>>();
        for mutation in &mutations {
            mutation.apply(&mut stream);
        }

        let whole = read_stream([Bytes::from(stream.clone())]);
        let pieces = read_stream(cut_up(stream.into(), &cuts));
        if let Ok(messages) = &whole {
            for message in messages {
                try_decode(message.clone());
            }
        }

        // The messages and errors do not depend on how the stream was split.
        prop_assert_eq!(whole, pieces);
    }

    #[test]
    fn recording_reads_the_same_however_it_is_split(
        by_client: bool,
        cuts in prop::collection::vec(prop_oneof![1..20_usize, 1..200_usize, 1..20_000_usize], 1..40),
    ) {
        let sent: Vec<_> = recorded().into_iter().filter(|vector| vector.by_client == by_client).collect();
        let stream = sent.iter().flat_map(Vector::framed).collect::<Vec<_>>();
        let read = read_stream(cut_up(stream.into(), &cuts)).unwrap();
        prop_assert_eq!(read, sent.into_iter().map(|vector| vector.bytes).collect::<Vec<_>>());
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
        try_decode(bytes.into());
    }
}

fn cut_up(mut stream: Bytes, cuts: &[usize]) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    for cut in cuts.iter().cycle() {
        if stream.is_empty() {
            break;
        }
        pieces.push(stream.split_to((*cut).min(stream.len())));
    }
    pieces
}
