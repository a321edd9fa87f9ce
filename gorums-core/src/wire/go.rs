//! Recognizes Gorums for Go by the headers of its streams.

use http::HeaderMap;
use http::header::USER_AGENT;

use super::{ACCEPTED, FEATURES};

/// The oldest grpc-go that Gorums for Go v0.15.0 builds with.
const MIN_GRPC_GO: (u32, u32) = (1, 86);

/// How a peer writes the values of a request's metadata keys that end in `-bin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BinaryValues {
    /// As in HTTP headers. Gorums for Go used to allow only UTF-8, so its older callers do this too.
    Base64,
    /// As they are, like Gorums for Go since v0.15.0.
    Raw,
}

/// Returns whether a peer's headers may come from Gorums for Go v0.15.0 or later. Such a peer never fails this
/// check, but an older one can pass it: Go states no version of its own.
pub(crate) fn is_current_go(headers: &HeaderMap) -> bool {
    if headers.contains_key(FEATURES) {
        return false;
    }

    let is_current_server = headers.contains_key(ACCEPTED);
    is_current_server || grpc_go_version(headers).is_some_and(|version| version >= MIN_GRPC_GO)
}

/// Returns the major and minor version of a grpc-go client, which ends its user agent with `grpc-go/1.86.0`.
fn grpc_go_version(headers: &HeaderMap) -> Option<(u32, u32)> {
    let product = headers.get(USER_AGENT)?.as_bytes().rsplit(|&byte| byte == b' ').next()?;
    let version = std::str::from_utf8(product.strip_prefix(b"grpc-go/")?).ok()?;

    let mut numbers = version.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn recognizes_current_go_peers() {
        for (headers, expected) in [
            (&[("user-agent", "grpc-go/1.86.0")][..], true),
            (&[("user-agent", "grpc-go/1.100.0-dev")], true),
            (&[("user-agent", "grpc-go/2.0.0")], true),
            (&[("user-agent", "bølge/3 grpc-go/1.86.1")], true),
            (&[(ACCEPTED, "1")], true),
            (&[("user-agent", "grpc-go/1.79.3")], false),
            (&[("user-agent", "grpc-go/")], false),
            (&[("user-agent", "grpc-python/1.90.0 grpc-c/50.0.0 (linux; chttp2)")], false),
            (&[("user-agent", "grpc-go/1.86.0"), (FEATURES, "cancel")], false),
            (&[(ACCEPTED, "1"), (FEATURES, "cancel")], false),
            (&[], false),
        ] {
            let mut map = HeaderMap::new();
            for (name, value) in headers {
                map.insert(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
            }

            assert_eq!(is_current_go(&map), expected, "{headers:?}");
        }
    }
}
