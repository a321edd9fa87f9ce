//! Fuzzes envelope decoding: any input must either be rejected, or decode to an envelope that round-trips.
#![no_main]

use bytes::Bytes;
use gorums_core::wire::{Envelope, RpcStatus};
use libfuzzer_sys::fuzz_target;
use prost::Message;

#[derive(Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

fuzz_target!(|data: &[u8]| {
    let Ok(envelope) = Envelope::from_message(Bytes::copy_from_slice(data)) else {
        return;
    };

    assert_eq!(envelope.method_name().as_bytes(), &envelope.method);
    let _ = envelope.timeout();
    let metadata = Envelope::metadata(&envelope.entry);
    assert!(metadata.len() <= envelope.entry.len());

    if let Some(rpc_status) = &envelope.status {
        let status = rpc_status.to_status();
        let converted = RpcStatus::from_status(&status);
        assert_eq!(converted.code, status.code() as i32);
        assert!(converted.details.iter().all(|detail| Any::decode(detail.clone()).is_ok()));

        // Details larger than 64 KiB are dropped, so they do not round-trip.
        if status.details().len() <= 64 << 10 {
            assert_eq!(converted.to_status().details(), status.details());
        }
    }

    let encoded = envelope.encode_to_vec();
    assert_eq!(encoded.len(), envelope.encoded_len());
    assert_eq!(Envelope::from_message(encoded.into()), Ok(envelope));
});
