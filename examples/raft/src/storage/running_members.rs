//! Checks that a cluster has stopped before one of its directories is recovered.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::storage::Inspection;

/// How long to wait for each address. This covers a round trip between continents, and one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Inspection {
    /// Checks that nothing accepts connections at the members' addresses. Members that keep running would
    /// continue the old history alongside the new one.
    ///
    /// This blocks while it tries each address. It sends nothing, so it needs no certificate, but it cannot
    /// detect a member behind a network partition.
    ///
    /// # Errors
    ///
    /// Fails if a member's address accepts a connection.
    pub fn check_members_have_stopped(&self) -> io::Result<()> {
        let Some((id, address)) = self.members.iter().find(|(_, address)| accepts_connections(address))
        else {
            return Ok(());
        };

        Err(io::Error::other(format!(
            "node {id} seems to be running at {address}, so a recovery would start a second cluster next to \
             the old one. If the old cluster still has a majority, start this node with `serve`, or replace \
             it with `raft member replace`. Otherwise, stop all nodes first. If that address belongs to \
             something else, or you want a separate copy of the cluster, pass --ignore-running-nodes"
        )))
    }
}

fn accepts_connections(address: &str) -> bool {
    let mut resolved = address.to_socket_addrs().into_iter().flatten();
    resolved.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}
