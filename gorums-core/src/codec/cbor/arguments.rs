//! Adapts a CBOR array of arguments, sent by another version of a method, to the number of arguments that
//! this version takes.

use serde::de::IgnoredAny;

use crate::codec::custom::CodecError;

/// An array's first byte is this value plus its length, for lengths up to [`MAX_SHORT_LEN`] (RFC 8949,
/// section 3).
const ARRAY: u8 = 0x80;
const MAX_SHORT_LEN: usize = 23;
/// The encoding of `None`.
const NULL: u8 = 0xf6;

/// Returns the number of arguments in a request, or `None` if there are fewer than two. A single argument is
/// not wrapped in an array.
pub(super) fn count(request: &[u8]) -> Option<usize> {
    let len = usize::from(request.first()?.checked_sub(ARRAY)?);
    (2..=MAX_SHORT_LEN).contains(&len).then_some(len)
}

/// Converts a request with `sent` arguments into one with `wanted` arguments, by dropping trailing arguments
/// or appending `None`s.
pub(super) fn resize(request: &[u8], sent: usize, wanted: usize) -> Result<Vec<u8>, CodecError> {
    let arguments = request.get(1..).unwrap_or_default();
    let dropped = skip(arguments, sent.min(wanted))?;
    let left_over = skip(dropped, sent.saturating_sub(wanted))?;
    if !left_over.is_empty() {
        return Err(format!("{} of {} bytes are left over", left_over.len(), request.len()).into());
    }

    let mut resized = vec![ARRAY + wanted as u8];
    resized.extend(&arguments[..arguments.len() - dropped.len()]);
    resized.extend(std::iter::repeat_n(NULL, wanted.saturating_sub(sent)));
    Ok(resized)
}

/// Skips `count` values, and returns the remaining bytes.
fn skip(mut bytes: &[u8], count: usize) -> Result<&[u8], CodecError> {
    for _ in 0..count {
        let IgnoredAny = ciborium::from_reader(&mut bytes)?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rejects_request_whose_dropped_arguments_are_malformed() {
        assert_eq!(resize(&[0x83, 1, 2, 3], 3, 2).unwrap(), [0x82, 1, 2]);

        let nested = [vec![0x83, 1, 2], vec![0x81; 100_000]].concat();
        let huge_length = [0x83, 1, 2, 0x5b, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
        for request in [&[0x83, 1, 2][..], &[0x83, 1, 2, 3, 4], &nested, &huge_length] {
            assert!(resize(request, 3, 2).is_err());
            assert!(resize(request, 3, 4).is_err());
        }
    }

    proptest! {
        #[test]
        fn successful_resize_yields_requested_argument_count(bytes: Vec<u8>, sent in 2..6_usize, wanted in 2..=12_usize) {
            if let Ok(resized) = resize(&bytes, sent, wanted) {
                prop_assert_eq!(count(&resized), Some(wanted));
            }
        }
    }
}
