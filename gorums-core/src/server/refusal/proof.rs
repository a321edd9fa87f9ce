//! Verifies a client's claimed node id against its key or certificate.

use tonic::Status;

use crate::error::Advice;
use crate::id::NodeId;
use crate::server::peers::origin::Origin;
use crate::server::peers::registry::ClientClaim;
use crate::server::serving::Shared;
#[cfg(feature = "_tls")]
use crate::transport::tls::PinnedKeys;
use crate::transport::{PeerCertificates, Revocation};

/// A client's identity, and the evidence for it.
pub(super) struct Proof {
    /// The part of the client's claim that the server accepts.
    pub(super) claim: ClientClaim,
    pub(super) certificates: Option<PeerCertificates>,
    /// Fires when the client's key is pinned or unpinned.
    pub(super) pin: Option<Revocation>,
}

impl Proof {
    pub(super) fn of(server: &Shared, claim: ClientClaim, origin: &Origin) -> Result<Self, Status> {
        match server.security.pins() {
            #[cfg(feature = "_tls")]
            Some(keys) => by_key(server, keys, claim, origin).inspect_err(|_| origin.hang_up()),
            _ => by_certificate(server, claim, origin),
        }
    }
}

fn by_certificate(server: &Shared, claim: ClientClaim, origin: &Origin) -> Result<Proof, Status> {
    let certificates = origin.certificates.clone();
    let is_member = |id| server.registry.is_member(id);
    let lacks_proof = certificates.is_none() && origin.needs_proof && !server.options.trusts_claimed_ids;

    let claim = match claim {
        ClientClaim::Peer(id) if lacks_proof && is_member(id) => {
            let advice = "give the server a client CA and the client an identity, or set `trust_claimed_ids` \
                          on the server if it checks the claim in another way";
            return Err(Status::permission_denied(format!(
                "the client claims to be node {id}, but did not present a certificate{}",
                Advice::ChangeCode(advice).after("; ")
            )));
        }
        ClientClaim::Peer(_) if lacks_proof => ClientClaim::Plain,
        claim => check(claim, certificates.as_ref(), is_member)?,
    };
    Ok(Proof { claim, certificates, pin: None })
}

#[cfg(feature = "_tls")]
fn by_key(server: &Shared, keys: &PinnedKeys, claim: ClientClaim, origin: &Origin) -> Result<Proof, Status> {
    let key = origin.certificates.as_ref().and_then(PeerCertificates::public_key);
    let (node, pin) = match claim {
        ClientClaim::Peer(id) => (Some(id), Some(keys.verify(id, key.as_ref())?)),
        ClientClaim::Plain | ClientClaim::Anonymous => {
            let (node, pin) = key.as_ref().map(|key| keys.identify(key)).unzip();
            (node.flatten(), pin)
        }
    };

    if node.is_none() && !server.options.allows_anonymous_clients {
        let presented = key.map_or_else(|| "no key".to_owned(), |key| format!("the key {key}"));
        return Err(Status::permission_denied(format!(
            "expected one of the pinned keys, but got {presented}{}",
            Advice::ChangeCode("pin this client's key, or set `allow_anonymous_clients` on the server")
                .after("; ")
        )));
    }

    let certificates = origin.certificates.as_ref().map(|certificates| certificates.pinned(node));
    Ok(Proof { claim, certificates, pin })
}

/// Checks a client's claimed id against its certificate, and returns the claim that the server accepts.
///
/// A client without a certificate gets here only if it needs no proof, so its claim is accepted. Otherwise, a
/// client that claims to be a member needs a certificate that names that member. If the certificate names any
/// nodes, the client may claim only one of those. If it names none, a claim to a non-member id is ignored,
/// because that id may become a member later.
fn check(
    claim: ClientClaim,
    certificates: Option<&PeerCertificates>,
    is_member: impl Fn(NodeId) -> bool,
) -> Result<ClientClaim, Status> {
    let (ClientClaim::Peer(id), Some(certificates)) = (claim, certificates) else { return Ok(claim) };
    if certificates.node_ids().contains(&id) {
        return Ok(claim);
    }

    if !is_member(id) && !certificates.names_a_node() {
        return Ok(ClientClaim::Plain);
    }

    let advice = if certificates.has_spiffe_id() {
        let advice = "if that is the node's SPIFFE ID, map it with `ServerTls::identify`, or with \
                      `GrpcPeer::verified_as` for a mounted server";
        Advice::ChangeCode(advice).after("; ").to_string()
    } else {
        String::new()
    };
    Err(Status::permission_denied(format!(
        "the client claims to be node {id}, but its certificate does not have the name gorums://node/{id}, only: \
         {certificates}{advice}"
    )))
}

#[cfg(all(test, feature = "_tls"))]
mod tests {
    use super::*;

    #[test]
    fn claim_must_match_certificate() {
        let node = |id| NodeId::new(id).unwrap();
        let certificate = |uri: &str| {
            let uris = if uri.is_empty() { vec![] } else { vec![uri.to_owned()] };
            PeerCertificates::new(vec![], vec!["host".into()], uris)
        };
        let members = |id: NodeId| id.get() <= 3;

        for (claim, uri, ok) in [
            (ClientClaim::Peer(node(2)), "gorums://node/2", true),
            (ClientClaim::Peer(node(2)), "gorums://node/3", false),
            (ClientClaim::Peer(node(2)), "gorums://node/02", false),
            (ClientClaim::Peer(node(2)), "spiffe://node/2", false),
            (ClientClaim::Peer(node(2)), "", false),
            // Claiming a non-member id grants nothing, but the claim must still not contradict the
            // certificate.
            (ClientClaim::Peer(node(9)), "", true),
            (ClientClaim::Peer(node(9)), "gorums://node/9", true),
            (ClientClaim::Peer(node(9)), "gorums://node/2", false),
            (ClientClaim::Anonymous, "gorums://node/2", true),
            (ClientClaim::Plain, "", true),
        ] {
            assert_eq!(check(claim, Some(&certificate(uri)), members).is_ok(), ok, "{claim:?} {uri}");
            assert!(check(claim, None, members).is_ok(), "any claim is accepted without a certificate");
        }

        let unnamed = check(ClientClaim::Peer(node(9)), Some(&certificate("")), members);
        assert_eq!(unnamed.ok(), Some(ClientClaim::Plain), "the id may become a member later");

        let identified = certificate("").identified(Some(node(2)));
        assert!(check(ClientClaim::Peer(node(2)), Some(&identified), members).is_ok());

        let unidentified = certificate("gorums://node/2").identified(None);
        let result = check(ClientClaim::Peer(node(2)), Some(&unidentified), members);
        assert!(result.is_err(), "`identify` overrides the names in the certificate");
    }
}
