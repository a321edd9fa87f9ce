//! Finds out whether a node's peers reject its TLS files.
//!
//! A node's own [check](common::diagnosis::Checks::check_tls) passes if its files agree with each other, even
//! if they all come from the wrong CA. A Raft node is then not ready because it has no leader. A storage node
//! needs no peers to be ready, so it has to ask them.
//!
//! The node is not ready if a majority of the members are up, but it cannot connect to them. One
//! misconfigured peer therefore never makes a node unready, and a node in a store of two cannot detect this
//! mistake.

use std::time::Duration;

use common::Tls;
use common::errors::describe;
use futures_util::future::join_all;
use gorums::membership::Members;
use gorums::{Configuration, Connector, Node, NodeId, TcpConnector};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The pause between checks, which is short compared with the period of a readiness probe.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a peer may take to accept or reject a connection. A slower one counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of the latest check of a node's peers.
#[derive(Debug)]
pub(crate) struct Acceptance(watch::Receiver<Result<(), String>>);

impl Acceptance {
    /// Starts checking the peers of node `own`, until the returned value is dropped.
    pub(crate) fn watch(tls: Tls, members: Members, own: NodeId) -> Self {
        let (sender, verdict) = watch::channel(Err("the node is still contacting its peers".to_owned()));
        tokio::spawn(common::boxed(async move {
            while sender.send(check_peers(&tls, &members.configuration(), own).await).is_ok() {
                sleep(CHECK_EVERY).await;
            }
        }));
        Self(verdict)
    }

    /// Returns the reason why the node must not be ready, if there is one.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.0.borrow().clone()
    }
}

/// Fails if a majority of the members are up, but the node cannot connect to them. The two ends of a failed
/// handshake cannot tell whose files are wrong, so the majority decides. This keeps one misconfigured node
/// from making the others unready.
async fn check_peers(tls: &Tls, members: &Configuration, own: NodeId) -> Result<(), String> {
    let majority = members.len() / 2 + 1;
    let disconnected: Vec<_> =
        members.iter().filter(|node| node.id() != own && !node.is_connected()).collect();
    if disconnected.len() < majority {
        return Ok(());
    }

    let probes = disconnected.into_iter().map(|peer| timeout(PROBE_TIMEOUT, rejection(tls, peer)));
    let rejections: Vec<_> = join_all(probes).await.into_iter().flatten().flatten().collect();
    if rejections.len() < majority {
        return Ok(());
    }
    Err(format!(
        "most members are up, but this node cannot connect to them, so check its TLS files: {}",
        rejections.join("; ")
    ))
}

/// Returns why a new connection to `peer` fails, or `None` if it succeeds or the peer is down.
async fn rejection(tls: &Tls, peer: &Node) -> Option<String> {
    let builder = Configuration::builder().node(peer.id().get(), peer.address());
    let error = tls.connect(builder).ok()?.connect().await.err()?;

    // gorums reports a failed handshake like any other failed connection, so try again without TLS.
    TcpConnector.connect(peer.address().into()).await.ok()?;
    Some(describe(&error))
}
