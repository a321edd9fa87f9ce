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

impl BinaryValues {
    /// Returns how a client writes them, given its request headers.
    ///
    /// A proxy may have replaced the user agent, so an unknown client counts as raw. If that is wrong, the
    /// handler gets the base64 text, whereas the opposite mistake would corrupt the value.
    pub(crate) fn of_client(headers: &HeaderMap) -> Self {
        let is_library = |product: &[u8]| product.starts_with(b"grpc-") || product.starts_with(b"tonic/");
        let is_unknown = !headers.contains_key(FEATURES) && !products(headers).any(is_library);
        if is_unknown || is_current_go(headers) { Self::Raw } else { Self::Base64 }
    }

    /// Returns how a server writes them in its callbacks, given its response headers.
    pub(crate) fn of_server(headers: &HeaderMap) -> Self {
        if is_current_go(headers) { Self::Raw } else { Self::Base64 }
    }
}

/// Returns whether a peer's headers look like those of Gorums for Go v0.15.0 or later. An older peer can pass
/// this check, because Go states no version of its own.
pub(crate) fn is_current_go(headers: &HeaderMap) -> bool {
    if headers.contains_key(FEATURES) {
        return false;
    }

    let is_current_server = headers.contains_key(ACCEPTED);
    is_current_server || products(headers).filter_map(grpc_go_version).any(|version| version >= MIN_GRPC_GO)
}

/// Returns the products in the user agent, such as `grpc-go/1.86.0`.
fn products(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers.get_all(USER_AGENT).iter().flat_map(|value| value.as_bytes().split(|&byte| byte == b' '))
}

/// Returns the major and minor version of a product, if it is grpc-go.
fn grpc_go_version(product: &[u8]) -> Option<(u32, u32)> {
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
