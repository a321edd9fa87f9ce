//! Keeps a node without TLS from serving other machines, unless the operator asks for that.

use std::net::SocketAddr;

use clap::builder::BoolishValueParser;
use tokio::net::TcpListener;

use crate::cli::error::SetupError;
use crate::listener;

/// The option that lets a node serve other machines without TLS.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Exposure {
    /// Allow listening without TLS on an address other than loopback. Anyone who can reach that address can
    /// then read and change the data and the membership.
    #[arg(long, value_parser = BoolishValueParser::new())]
    pub insecure: bool,
}

impl Exposure {
    /// Resolves the `host:port` that a node is going to listen on, and checks that it may serve there.
    /// `prefix` is that of the program's environment variables.
    ///
    /// This binds nothing, so call it before opening the node's directory.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be resolved, or if it is not a loopback address and the node has neither
    /// TLS nor `--insecure`.
    pub async fn check(
        self,
        address: &str,
        has_tls: bool,
        prefix: &'static str,
    ) -> Result<ListenAddress, SetupError> {
        let given = address.to_owned();
        let resolved = match listener::resolve(address).await {
            Ok(resolved) => resolved,
            Err(error) => return Err(SetupError::Listen { address: given, error }),
        };
        if has_tls || self.insecure {
            return Ok(ListenAddress { given, resolved });
        }

        match loopback_only(resolved) {
            Ok(resolved) => Ok(ListenAddress { given, resolved }),
            Err(exposed) => Err(SetupError::Exposed { address: exposed, prefix }),
        }
    }
}

/// An address that has passed [`Exposure::check`]. Its host name is not resolved again, so the node binds
/// exactly what was checked.
#[derive(Debug)]
pub struct ListenAddress {
    given: String,
    resolved: Vec<SocketAddr>,
}

impl ListenAddress {
    /// Listens on the address.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound.
    pub fn bind(self) -> Result<TcpListener, SetupError> {
        let Self { given, resolved } = self;
        listener::bind_any(&resolved).map_err(|error| SetupError::Listen { address: given, error })
    }
}

/// Returns the loopback addresses among those of a host, or its first address if that is not one of them. A
/// node binds the first address, and tries the others only if that fails.
fn loopback_only(mut addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, SocketAddr> {
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    if let Some(first) = addresses.first().filter(|first| !is_loopback(first)) {
        return Err(*first);
    }

    addresses.retain(is_loopback);
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(addresses: &[&str]) -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn accepts_every_form_of_loopback() {
        for address in parse(&["127.0.0.1:1", "127.9.8.7:1", "[::1]:1", "[::ffff:127.0.0.1]:1"]) {
            assert_eq!(loopback_only(vec![address]), Ok(vec![address]));
        }
    }

    #[test]
    fn rejects_wildcards_and_other_addresses() {
        let wildcards = ["0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1"];
        let others = ["192.0.2.1:1", "[::ffff:192.0.2.1]:1", "[fe80::1%1]:1", "[::127.0.0.1]:1"];

        for address in parse(&[&wildcards[..], &others].concat()) {
            assert_eq!(loopback_only(vec![address]), Err(address));
        }
    }

    #[test]
    fn host_with_several_addresses_never_falls_back_to_an_exposed_one() {
        let addresses = parse(&["[::1]:1", "192.0.2.1:1", "127.0.0.1:1"]);

        assert_eq!(loopback_only(addresses), Ok(parse(&["[::1]:1", "127.0.0.1:1"])));
    }
}
