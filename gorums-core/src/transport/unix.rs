//! Unix socket addresses, in the two forms that gRPC defines: `unix:path` and `unix:///absolute/path`.

use std::io;

use crate::transport::BoxedIo;

/// Stands for the host of a Unix socket, in the HTTP authority and as the TLS server name, as it does in gRPC.
pub(crate) const HOST: &str = "localhost";

#[cfg(not(unix))]
pub(crate) const UNSUPPORTED: &str = "this platform has no Unix sockets";

/// Returns whether `address` names a Unix socket, whether or not its path is valid. `unix:8080` does not,
/// because it is a port on a host named `unix`.
pub(crate) fn is_address(address: &str) -> bool {
    address.strip_prefix("unix:").is_some_and(|rest| rest.parse::<u16>().is_err())
}

/// Returns the path of an address that [names a Unix socket](is_address), or the reason why it is invalid.
#[cfg(unix)]
pub(crate) fn path(address: &str) -> Result<&str, &'static str> {
    let rest = address.strip_prefix("unix:").unwrap_or(address);
    let path = match rest.strip_prefix("//") {
        Some(path) if path.starts_with('/') => path,
        Some(_) => return Err("`unix://` needs an absolute path, as in `unix:///run/node.sock`"),
        None if rest.is_empty() => return Err("it has no path"),
        None => rest,
    };

    match std::os::unix::net::SocketAddr::from_pathname(path) {
        Ok(_) => Ok(path),
        Err(_) => Err("its path is too long for a socket, or contains a zero byte"),
    }
}

#[cfg(not(unix))]
pub(crate) fn path(_: &str) -> Result<&str, &'static str> {
    Err(UNSUPPORTED)
}

/// Connects to the socket that `address` names.
#[cfg(unix)]
pub(crate) async fn connect(address: &str) -> io::Result<BoxedIo> {
    let path = path(address).map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))?;
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

#[cfg(not(unix))]
pub(crate) fn connect(_: &str) -> impl Future<Output = io::Result<BoxedIo>> {
    std::future::ready(Err(io::Error::new(io::ErrorKind::Unsupported, UNSUPPORTED)))
}

/// Listens on the socket that `address` names, replacing a socket file that an earlier server has left behind.
#[cfg(unix)]
pub(crate) async fn listen(address: &str) -> io::Result<tokio::net::UnixListener> {
    use tokio::net::UnixListener;

    let path = path(address).map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))?;
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_abandoned(path).await => {
            std::fs::remove_file(path)?;
            UnixListener::bind(path)
        }
        result => result,
    }
}

/// Returns whether `path` is a socket on which nothing listens.
#[cfg(unix)]
async fn is_abandoned(path: &str) -> bool {
    use std::os::unix::fs::FileTypeExt;

    // Connections to a regular file are refused too, so check the type first.
    if !std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
        return false;
    }

    let connected = tokio::net::UnixStream::connect(path).await;
    connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn parses_both_forms() {
        for (address, expected) in [
            ("unix:node.sock", "node.sock"),
            ("unix:./8080", "./8080"),
            ("unix:/run/node.sock", "/run/node.sock"),
            ("unix:///run/node.sock", "/run/node.sock"),
        ] {
            assert!(is_address(address), "{address}");
            assert_eq!(path(address), Ok(expected));
        }
    }

    #[test]
    fn host_named_unix_is_not_a_socket() {
        assert!(!is_address("unix:8080"));
        assert!(!is_address("unix.example.org:8080"));
    }
}
