//! Finds out who has opened a stream or made a gRPC call, and whether that peer is welcome.

use std::sync::Arc;

use tonic::Status;

use crate::peer::access::{PeerId, Permit};
use crate::server::Shared;
use crate::server::accept::opening::Origin;
use crate::server::peers::identity;
use crate::server::peers::registry::Claim;
#[cfg(feature = "tls")]
use crate::transport::tls::PinnedKeys;
use crate::transport::{PeerCertificates, Revocation};

/// A client that may go on to the connect hooks.
pub(crate) struct Authenticated {
    /// Its claim, as far as that is believed.
    pub(crate) claim: Claim,
    pub(crate) certificates: Option<PeerCertificates>,
    pub(crate) permit: Arc<Permit>,
}

/// The evidence for who a client is.
struct Proof {
    claim: Claim,
    certificates: Option<PeerCertificates>,
    pin: Option<Revocation>,
}

/// Checks the identity, the ban and the connections of a client.
pub(crate) fn authenticate(server: &Shared, claim: Claim, origin: &Origin) -> Result<Authenticated, Status> {
    let Proof { claim, certificates, pin } = match server.security.pins() {
        #[cfg(feature = "tls")]
        Some(keys) => by_key(server, keys, claim, origin).inspect_err(|_| origin.hang_up())?,
        _ => by_certificate(server, claim, origin)?,
    };
    let named = certificates.as_ref().map(PeerCertificates::node_ids).unwrap_or_default();
    // A node must not escape its ban or its limits by making no claim, or by claiming an id that is no member's.
    let (node, aliases) = match claim {
        Claim::Peer(id) if server.registry.is_member(id) => (Some(id), &[][..]),
        Claim::Peer(id) => (Some(id), named),
        Claim::Plain | Claim::Anonymous => {
            (named.iter().find(|id| server.registry.is_member(**id)).or(named.first()).copied(), named)
        }
    };
    let peer = node.map_or_else(|| PeerId::of_client(origin.address), PeerId::Node);
    let permit = server.pool.options().access.admit_stream(peer, aliases, origin.connection, pin);
    Ok(Authenticated { claim, certificates, permit: permit.inspect_err(|_| origin.hang_up())? })
}

fn by_certificate(server: &Shared, claim: Claim, origin: &Origin) -> Result<Proof, Status> {
    let (certificates, is_member) = (origin.certificates.clone(), |id| server.registry.is_member(id));
    let lacks_proof = certificates.is_none() && origin.needs_proof && !server.options.trusts_claimed_ids;
    let claim = match claim {
        Claim::Peer(id) if lacks_proof && is_member(id) => {
            return Err(Status::permission_denied(format!(
                "the client claims to be node {id}, but has shown no certificate; if the server checks this claim in \
                 another way, set `trust_claimed_ids` on it"
            )));
        }
        Claim::Peer(_) if lacks_proof => Claim::Plain,
        claim => identity::check(claim, certificates.as_ref(), is_member)?,
    };
    Ok(Proof { claim, certificates, pin: None })
}

#[cfg(feature = "tls")]
fn by_key(server: &Shared, keys: &PinnedKeys, claim: Claim, origin: &Origin) -> Result<Proof, Status> {
    let key = origin.certificates.as_ref().and_then(PeerCertificates::public_key);
    let (node, pin) = match claim {
        Claim::Peer(id) => (Some(id), Some(keys.verify(id, key.as_ref())?)),
        Claim::Plain | Claim::Anonymous => {
            let (node, pin) = key.as_ref().map(|key| keys.identify(key)).unzip();
            (node.flatten(), pin)
        }
    };
    if node.is_none() && !server.options.allows_anonymous_clients {
        let shown = key.map_or_else(|| "no key".to_owned(), |key| format!("the key {key}"));
        return Err(Status::permission_denied(format!(
            "expected one of the pinned keys, but got {shown}; pin a key of this client, or set \
             `allow_anonymous_clients` on the server"
        )));
    }
    Ok(Proof { claim, certificates: origin.certificates.as_ref().map(|shown| shown.pinned(node)), pin })
}
