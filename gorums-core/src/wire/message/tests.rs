use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::wire::{self, Envelope};

fn envelope() -> impl Strategy<Value = Envelope> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    let key =
        prop_oneof![Just(Bytes::from_static(b"grpc-timeout")), Just(Bytes::from_static(b"key")), bytes()];
    let value = prop_oneof![Just(Bytes::from_static(b"12m")), bytes()];
    let entry = (key, value).prop_map(|(key, value)| wire::Entry { key, value });
    let status =
        (any::<i32>(), bytes()).prop_map(|(code, message)| RpcStatus { code, message, details: Vec::new() });
    let method = prop_oneof![9 => "[a-z.]{0,20}".prop_map(Bytes::from), 1 => bytes()];

    (any::<u64>(), method, prop::option::of(status), prop::collection::vec(entry, 0..5), bytes()).prop_map(
        |(message_seq_no, method, status, entry, payload)| Envelope {
            message_seq_no,
            method,
            status,
            entry,
            payload,
        },
    )
}

fn compare(bytes: &Bytes) -> Result<(), TestCaseError> {
    let parsed = Message::parse(bytes);
    let decoded = Envelope::from_message(bytes.clone());
    prop_assert_eq!(parsed.is_err(), decoded.is_err(), "{:?}, {:?}", parsed, decoded);
    let (Ok(parsed), Ok(decoded)) = (parsed, decoded) else { return Ok(()) };

    prop_assert_eq!(parsed.id(), decoded.message_seq_no);
    prop_assert_eq!(parsed.method(), decoded.method_name());
    prop_assert_eq!(parsed.timeout(), decoded.timeout());

    let size: usize = decoded.entry.iter().map(|entry| entry.encoded_len() + PER_ENTRY).sum();
    if decoded.encode_to_vec() == *bytes {
        prop_assert_eq!(parsed.metadata_size(), size);
    }

    let metadata = Envelope::metadata(&decoded.entry);
    prop_assert_eq!(Message::metadata(bytes).into_headers(), metadata.clone().into_headers());
    prop_assert!(parsed.with_metadata().is_some() || metadata.is_empty());

    prop_assert_eq!(&parsed.to_bytes(), bytes);
    prop_assert_eq!(&parsed.status(), &decoded.status);
    prop_assert_eq!(parsed.status_code(), decoded.status.as_ref().map(|status| status.code.into()));
    prop_assert_eq!(parsed.payload(), decoded.payload);
    Ok(())
}

#[test]
fn rejects_invalid_utf8_at_any_position_in_method() {
    for (len, at) in (1..26).flat_map(|len| (0..len).map(move |at| (len, at))) {
        let mut method = vec![b'm'; len];
        method[at] = 0x80;
        let whole = Envelope { message_seq_no: 1, method: method.into(), ..Envelope::default() };
        assert!(Message::parse(&whole.encode_to_vec().into()).is_err(), "byte {at} of {len}");
    }
}

#[test]
fn payload_is_not_copied() {
    let whole = Envelope { payload: Bytes::from(vec![7; 100]), ..Envelope::default() };
    let bytes = Bytes::from(whole.encode_to_vec());
    let range = bytes.as_ptr_range();
    assert!(range.contains(&Message::parse(&bytes).unwrap().payload().as_ptr()));
}

#[test]
fn metadata_size_includes_per_entry_overhead() {
    let size = |entries: usize, len: usize| {
        let entry = wire::Entry { key: Bytes::from(vec![b'k'; len]), value: Bytes::new() };
        let whole = Envelope { entry: vec![entry; entries], ..Envelope::default() };
        Message::parse(&whole.encode_to_vec().into()).unwrap().metadata_size()
    };

    assert_eq!(size(512, 0), 16 << 10);
    assert_eq!(size(1, 1000), 1000 + 3 + PER_ENTRY);
}

#[test]
fn excess_details_are_dropped_except_the_last() {
    let details: Vec<Bytes> = (0..40_000_u32).map(|number| number.to_le_bytes().to_vec().into()).collect();
    let status = RpcStatus { details: details.clone(), ..RpcStatus::default() };
    let bytes = Envelope { status: Some(status), ..Envelope::default() }.encode_to_vec().into();

    let kept = Message::parse(&bytes).unwrap().status().unwrap().details;
    assert!(kept == [&details[..32_767], &details[39_999..]].concat(), "{} were kept", kept.len());
}

proptest! {
    #[test]
    fn encoded_requests_take_fast_path(
        id in 1..u64::MAX,
        method in "[a-z.]{0,100}",
        millis in prop::option::of(any::<u32>()),
        payload in prop::collection::vec(any::<u8>(), 0..300),
        change in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
    ) {
        let timeout = millis.map(|millis| Duration::from_millis(u64::from(millis)));
        let outline = wire::Outline::request(id, &method, timeout, None);
        let mut buf = bytes::BytesMut::new();
        wire::encode(&mut buf, &outline, payload.len(), |buf| buf.extend_from_slice(&payload));
        prop_assert_eq!(buf.len(), outline.encoded_len(payload.len()));

        let mut message = buf.split_off(wire::PREFIX);
        let written = message.clone().freeze();
        prop_assert!(fast_path::read(&mut Message::unread(&written, &written)).is_some());
        compare(&written)?;

        if let Some((index, byte)) = change {
            let index = index.index(message.len());
            message[index] = byte;
            compare(&message.freeze())?;
        }
    }

    /// Metadata from an earlier request must not leak into the next one.
    #[test]
    fn reused_map_yields_same_metadata(
        requests in prop::collection::vec(prop::collection::vec(("a|b|A|grpc-timeout", "x|y|\n|"), 0..4), 1..8),
    ) {
        let mut metadata = MetadataMap::new();
        for entries in requests {
            let entry = entries.into_iter().map(|(key, value)| wire::Entry { key: key.into(), value: value.into() });
            let envelope = Envelope { message_seq_no: 1, entry: entry.collect(), ..Envelope::default() };
            Message::read_metadata(&envelope.encode_to_vec(), BinaryValues::Base64, &mut metadata);
            prop_assert_eq!(metadata.clone().into_headers(), Envelope::metadata(&envelope.entry).into_headers());
            compare(&envelope.encode_to_vec().into())?;
        }
    }

    #[test]
    fn matches_prost_on_valid_envelopes(envelope in envelope()) {
        compare(&envelope.encode_to_vec().into())?;
    }

    #[test]
    fn matches_prost_on_corrupted_envelopes(
        envelope in envelope(),
        twice in any::<bool>(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        end in any::<prop::sample::Index>(),
    ) {
        let mut bytes = envelope.encode_to_vec();
        if twice {
            bytes.extend(envelope.encode_to_vec());
        }

        for (index, byte) in changes {
            if !bytes.is_empty() {
                let index = index.index(bytes.len());
                bytes[index] = byte;
            }
        }

        if !twice && !bytes.is_empty() {
            bytes.truncate(end.index(2 * bytes.len()) + 1);
        }

        compare(&bytes.into())?;
    }

    #[test]
    fn matches_prost_on_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        compare(&bytes.into())?;
    }
}
