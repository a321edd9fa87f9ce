//! A peer's identity, as established by its certificates.

use std::fmt;
use std::sync::Arc;

use crate::id::NodeId;
#[cfg(feature = "_tls")]
use crate::transport::tls::PublicKey;

/// The prefix of the URI that identifies a node in a certificate. The node id follows it.
const NODE_URI: &str = "gorums://node/";

/// The certificates a peer presented during the handshake. They have been verified against the CA, and the
/// peer has proved that it owns them. Cheap to clone.
///
/// With pinned keys, only the key was verified, so there are no names. If a custom transport has
/// [verified](crate::Incoming::verified_as) the peer, only its node id is available.
///
/// ```
/// use gorums::{PeerCertificates, Server, Status};
///
/// fn is_replica(certificates: &PeerCertificates) -> bool {
///     certificates.dns_names().any(|name| name.ends_with(".replicas.example.org"))
/// }
///
/// let server = Server::builder().on_connect(|client| async move {
///     let known = client.peer_certificates().is_some_and(is_replica);
///     if known { Ok(()) } else { Err(Status::permission_denied("only for replicas")) }
/// });
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct PeerCertificates(Arc<Identity>);

#[derive(Clone, Default, PartialEq, Eq)]
struct Identity {
    chain: Vec<Vec<u8>>,
    dns_names: Vec<String>,
    uris: Vec<String>,
    node_ids: Vec<NodeId>,
}

impl PeerCertificates {
    #[cfg(feature = "_tls")]
    pub(crate) fn new(chain: Vec<Vec<u8>>, dns_names: Vec<String>, uris: Vec<String>) -> Self {
        let node_ids = uris.iter().filter_map(|uri| named_node(uri)).collect();
        Self(Arc::new(Identity { chain, dns_names, uris, node_ids }))
    }

    /// Returns a copy in which `node` replaces the ids taken from the URIs.
    #[cfg(feature = "_tls")]
    pub(crate) fn identified(&self, node: Option<NodeId>) -> Self {
        Self(Arc::new(Identity { node_ids: node.as_slice().to_vec(), ..Identity::clone(&self.0) }))
    }

    /// Creates the identity of a peer that a custom transport has verified. `None` means that the peer is not
    /// a node.
    pub(crate) fn verified(node: Option<NodeId>) -> Self {
        Self(Arc::new(Identity { node_ids: node.as_slice().to_vec(), ..Identity::default() }))
    }

    /// Returns only the leaf certificate, whose key is pinned for `node`. The names are dropped because the
    /// peer chose them itself.
    #[cfg(feature = "_tls")]
    pub(crate) fn pinned(&self, node: Option<NodeId>) -> Self {
        let chain = self.0.chain.iter().take(1).cloned().collect();
        Self(Arc::new(Identity { chain, node_ids: node.as_slice().to_vec(), ..Identity::default() }))
    }

    /// Returns the peer's public key, or `None` if it presented neither a certificate nor a raw key.
    #[cfg(feature = "_tls")]
    pub fn public_key(&self) -> Option<PublicKey> {
        PublicKey::from_der(self.chain().next()?)
    }

    /// Returns the DER certificate chain, leaf first.
    pub fn chain(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.chain.iter().map(Vec::as_slice)
    }

    /// Returns the DNS names in the leaf certificate (subject alternative names).
    pub fn dns_names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.dns_names.iter().map(String::as_str)
    }

    /// Returns the URIs in the leaf certificate (subject alternative names).
    pub fn uris(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.uris.iter().map(String::as_str)
    }

    /// Returns the peer's authenticated node ids. They come from its pinned key, from `verified_as`, or from
    /// its certificate's `gorums://node/<id>` URIs, unless
    #[cfg_attr(
        feature = "_tls",
        doc = "[`ServerTls::identify`](crate::ServerTls::identify) or [`ClientTls::identify`](crate::ClientTls::identify) says otherwise."
    )]
    #[cfg_attr(not(feature = "_tls"), doc = "the server identifies peers in another way.")]
    pub fn node_ids(&self) -> &[NodeId] {
        &self.0.node_ids
    }

    /// Returns whether the certificate has a SPIFFE ID. This only selects the advice in error messages.
    pub(crate) fn has_spiffe_id(&self) -> bool {
        self.uris().any(|uri| uri.starts_with("spiffe://"))
    }

    /// Returns whether the certificate names a node, even if the id is invalid.
    pub(crate) fn names_a_node(&self) -> bool {
        !self.0.node_ids.is_empty() || self.0.uris.iter().any(|uri| node_part(uri).is_some())
    }
}

/// Strips the node prefix from a URI, ignoring case.
fn node_part(uri: &str) -> Option<&str> {
    let (prefix, rest) = uri.split_at_checked(NODE_URI.len())?;
    prefix.eq_ignore_ascii_case(NODE_URI).then_some(rest)
}

/// Parses the node id in a URI. Only the canonical form is valid: lowercase, with no leading zeros in the id.
#[cfg(feature = "_tls")]
fn named_node(uri: &str) -> Option<NodeId> {
    let id: NodeId = uri.strip_prefix(NODE_URI)?.parse().ok()?;
    (uri.len() == NODE_URI.len() + id.to_string().len()).then_some(id)
}

impl fmt::Display for PeerCertificates {
    /// Formats the peer's names for logs and errors.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.uris().chain(self.dns_names()).map(|name| name.escape_debug().to_string());
        let names = names.collect::<Vec<_>>().join(", ");
        match (names.as_str(), self.node_ids()) {
            ("", [node]) => write!(f, "the identity of node {node}"),
            ("", _) => f.write_str("no names"),
            (names, _) => f.write_str(names),
        }
    }
}

impl_debug! {
    PeerCertificates, |peer| dns_names = peer.0.dns_names, uris = peer.0.uris, node_ids = peer.0.node_ids
}

#[cfg(all(test, feature = "_tls"))]
mod tests {
    use super::*;

    #[test]
    fn parses_node_ids_from_uris() {
        for (uri, node, of_node) in [
            ("gorums://node/1", Some(1), true),
            ("gorums://node/4294967295", Some(u32::MAX), true),
            ("gorums://node/0", None, true),
            ("gorums://node/01", None, true),
            ("gorums://node/+1", None, true),
            ("gorums://node/1/", None, true),
            ("gorums://node/", None, true),
            ("GORUMS://node/1", None, true),
            ("gorums://nodes/1", None, false),
            ("gorums://nöde/1", None, false),
            ("spiffe://node/1", None, false),
        ] {
            let peer = PeerCertificates::new(vec![], vec![], vec![uri.to_owned()]);
            assert_eq!(peer.node_ids(), node.and_then(NodeId::new).as_slice(), "{uri}");
            assert_eq!(peer.names_a_node(), of_node, "{uri}");
        }
    }
}
