//! Encodes a request's remaining time in gRPC's timeout format: up to eight digits and a unit.

use std::time::Duration;

/// The key of the timeout entry, which matches the gRPC header.
pub(crate) const TIMEOUT: &str = "grpc-timeout";

const MAX_DIGITS: u64 = 99_999_999;

/// An encoded timeout.
#[derive(Clone, Copy)]
pub(crate) struct Text {
    bytes: [u8; 9],
    len: u8,
}

impl Text {
    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Encodes a timeout. A whole number of seconds, the common case, is written in seconds to keep it short.
/// Other values use the finest unit that fits: microseconds, milliseconds or seconds. They are rounded up, so
/// a nonzero timeout never becomes zero.
#[inline(always)]
pub(crate) fn format(timeout: Duration) -> Text {
    let secs = timeout.as_secs();
    let nanos = u64::from(timeout.subsec_nanos());
    let micros = secs.saturating_mul(1_000_000).saturating_add(nanos.div_ceil(1_000));
    let (value, unit) = if nanos == 0 {
        (secs.min(MAX_DIGITS), b'S')
    } else if micros <= MAX_DIGITS {
        (micros, b'u')
    } else if micros.div_ceil(1_000) <= MAX_DIGITS {
        (micros.div_ceil(1_000), b'm')
    } else {
        (micros.div_ceil(1_000_000).min(MAX_DIGITS), b'S')
    };

    let mut bytes = [0; 9];
    let mut digits = value as u32;
    let len = digits.checked_ilog10().unwrap_or(0) as usize + 1;
    for digit in bytes[..len].iter_mut().rev() {
        *digit = b'0' + (digits % 10) as u8;
        digits /= 10;
    }
    bytes[len] = unit;
    Text { bytes, len: len as u8 + 1 }
}

/// Parses a timeout, or returns `None` if it is malformed.
#[inline(always)]
pub(crate) fn parse(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }

    let mut value = 0;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }

    match unit {
        b'n' => Some(Duration::from_nanos(value)),
        b'u' => Some(Duration::from_micros(value)),
        b'm' => Some(Duration::from_millis(value)),
        b'S' => Some(Duration::from_secs(value)),
        b'M' => Some(Duration::from_secs(value * 60)),
        b'H' => Some(Duration::from_secs(value * 3_600)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(timeout: Duration) -> String {
        String::from_utf8(format(timeout).as_bytes().to_vec()).unwrap()
    }

    #[test]
    fn formats_and_parses_known_values() {
        assert_eq!(text(Duration::ZERO), "0S");
        assert_eq!(text(Duration::from_nanos(1)), "1u");
        assert_eq!(text(Duration::from_secs(5)), "5S");
        assert_eq!(text(Duration::from_millis(100_001)), "100001m");
        assert_eq!(text(Duration::from_secs(200_000)), "200000S");
        assert_eq!(text(Duration::MAX), "99999999S");

        assert_eq!(parse(b"2M"), Some(Duration::from_secs(120)));
        for bad in ["", "u", "5", "123456789u", "-1u", "1x", "1.5S"] {
            assert_eq!(parse(bad.as_bytes()), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn round_trip_rounds_up_slightly(nanos in 0..u64::from(u32::MAX) * 1_000_000) {
            let timeout = Duration::from_nanos(nanos);
            let parsed = parse(text(timeout).as_bytes()).unwrap();

            prop_assert!(parsed >= timeout);
            let excess = parsed.saturating_sub(timeout);
            prop_assert!(excess < Duration::from_secs(1).min(timeout / 10_000 + Duration::from_micros(1)));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = parse(&bytes);
        }
    }
}
