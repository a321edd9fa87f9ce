//! Parsing and formatting of option values.

/// Parses a size such as `16`, `1k` or `4MiB` into a number of bytes.
pub(super) fn bytes(text: &str) -> Result<usize, String> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let unit = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        _ => {
            return Err("expected a size in bytes, KiB (`16k`) or MiB (`1m`)".to_owned());
        }
    };

    let number: usize = number.parse().map_err(|_| "a size must start with a number".to_owned())?;
    number
        .checked_mul(unit)
        .filter(|size| *size <= crate::message::MAX_REPLY - OVERHEAD)
        .ok_or_else(|| "messages are limited to 4 MiB, including the envelope".to_owned())
}

/// The number of bytes reserved for the envelope around a payload.
const OVERHEAD: usize = 1 << 10;

/// Parses a positive integer.
pub(super) fn positive(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1".to_owned()),
        Ok(number) => Ok(number),
        Err(_) => Err("expected a positive integer".to_owned()),
    }
}

/// Formats a size using the largest unit that divides it evenly.
pub(crate) fn display_bytes(bytes: usize) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        _ if bytes.is_multiple_of(1 << 20) => format!("{} MiB", bytes >> 20),
        _ if bytes.is_multiple_of(1 << 10) => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_sizes() {
        for (text, expected) in [("0", 0), ("16", 16), ("1k", 1_024), ("16KiB", 16 << 10), ("2 MiB", 2 << 20)]
        {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }

        for text in ["", "k", "-1", "1.5k", "1g", "4MiB", "99999999999999999999", "18446744073709551615k"] {
            assert!(bytes(text).is_err(), "{text}");
        }

        for size in [0, 16, 1_000, 1_024, 1_025, 3 << 20] {
            assert_eq!(bytes(&display_bytes(size)), Ok(size));
        }
    }
}
