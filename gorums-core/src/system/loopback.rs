//! Warns when a member listens on a loopback address only because its host name resolves to one.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Once;

/// Logs a warning, once per process, if the local member's `address` is an ordinary host name that resolved
/// to a loopback address.
pub(super) fn warn_if_unintended(address: &str, bound: SocketAddr) {
    static WARNING: Once = Once::new();
    if is_unintended(address, bound) {
        WARNING.call_once(|| {
            tracing::warn!(
                address,
                %bound,
                "this member's host name resolves to a loopback address, which other machines cannot reach: set `listen` on the \
                 system's builder, for example to 0.0.0.0:{}",
                bound.port()
            );
        });
    }
}

fn is_unintended(address: &str, bound: SocketAddr) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    let is_ip_literal = host.contains(':') || host.parse::<Ipv4Addr>().is_ok();
    // This also matches names such as `node1.localhost`, `localhost.localdomain` and `ip6-localhost`.
    let names_localhost = host.split(['.', '-']).any(|word| word.eq_ignore_ascii_case("localhost"));
    bound.ip().to_canonical().is_loopback() && !is_ip_literal && !names_localhost
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_only_ordinary_host_names_that_resolve_to_loopback() {
        for (address, bound, expected) in [
            ("node1:80", "127.0.1.1:80", true),
            ("node1.example.org:80", "[::1]:80", true),
            ("node1:80", "[::ffff:127.0.0.1]:80", true),
            ("notlocalhost:80", "127.0.0.1:80", true),
            ("node1:80", "10.0.0.1:80", false),
            ("localhost:80", "127.0.0.1:80", false),
            ("LocalHost.:80", "127.0.0.1:80", false),
            ("node1.localhost:80", "127.0.0.1:80", false),
            ("ip6-localhost:80", "[::1]:80", false),
            ("127.0.1.1:80", "127.0.1.1:80", false),
            ("[::1]:80", "[::1]:80", false),
        ] {
            assert_eq!(is_unintended(address, bound.parse().unwrap()), expected, "{address}");
        }
    }
}
