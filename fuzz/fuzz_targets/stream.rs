//! Fuzzes stream framing: however the data is split into pieces, it must yield the same messages or the same
//! error.
//!
//! The first input byte is the number of piece lengths. Those lengths follow, and are used in a cycle. The
//! rest of the input is the stream.
#![no_main]

use bytes::Bytes;
use gorums_core::wire::{Envelope, FrameError, Messages};
use libfuzzer_sys::fuzz_target;

const LIMIT: usize = 1 << 16;
/// The length of the gRPC header that precedes each message.
const HEADER_LEN: usize = 5;

fuzz_target!(|data: &[u8]| {
    let Some((&count, rest)) = data.split_first() else {
        return;
    };
    let Some((cuts, stream)) = rest.split_at_checked(count.into()) else {
        return;
    };
    let stream = Bytes::copy_from_slice(stream);

    let (whole, end) = read([stream.clone()]);
    assert_eq!(read(pieces(stream.clone(), cuts)), (whole.clone(), end));

    let consumed: usize = whole.iter().map(|message| message.len() + HEADER_LEN).sum();
    assert!(consumed <= stream.len());
    assert!(whole.iter().all(|message| message.len() <= LIMIT));

    for message in whole {
        if let Ok(envelope) = Envelope::from_message(message) {
            // These accessors must not panic.
            let _ = envelope.method_name();
            let _ = envelope.timeout();
            let _ = Envelope::metadata(&envelope.entry);
            let _ = envelope.status.map(|status| status.to_status());
        }
    }
});

/// Returns the messages in `pieces`, and the framing error that ended the stream, if any.
fn read(pieces: impl IntoIterator<Item = Bytes>) -> (Vec<Bytes>, Option<FrameError>) {
    let mut messages = Messages::new(LIMIT);
    let mut read = Vec::new();

    for piece in pieces {
        messages.add(piece);
        loop {
            match messages.next_message() {
                Ok(Some(message)) => read.push(message),
                Ok(None) => break,
                Err(error) => return (read, Some(error)),
            }
        }
    }
    (read, None)
}

fn pieces(mut stream: Bytes, cuts: &[u8]) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    for &cut in cuts.iter().cycle() {
        if stream.is_empty() {
            return pieces;
        }
        pieces.push(stream.split_to(usize::from(cut).max(1).min(stream.len())));
    }
    pieces.push(stream);
    pieces
}
