//! The names that a client requires in a server's certificate.

use crate::error::Advice;
use crate::id::NodeId;
use crate::transport::PeerCertificates;
use crate::transport::tls::Identify;

/// How a client recognizes the node that it dialled, once the certificate chain is verified.
#[derive(Clone, Default)]
pub(super) struct NamePolicy {
    pub(super) identify: Option<Identify>,
    pub(super) require_node_id: bool,
    pub(super) skip_hostname_check: bool,
    /// Whether the client is a member of a system, and does not trust claimed ids.
    pub(super) is_member: bool,
}

impl NamePolicy {
    /// Checks that the certificates are acceptable for `node`, and returns the reason if they are not.
    pub(super) fn check_node(&self, node: NodeId, peer: &PeerCertificates) -> Result<(), String> {
        if let Some(identify) = &self.identify {
            let found = match identify(peer) {
                Some(found) if found == node => return Ok(()),
                Some(other) => format!("node {other}"),
                None => "no node".to_owned(),
            };
            return Err(format!(
                "expected node {node}, but `ClientTls::identify` maps the server's certificate to {found}; check the \
                 node's address and the names in its certificate: {peer}"
            ));
        }

        // Without the hostname check, only the id distinguishes the node from anyone else under the same CA.
        let needs_id = self.require_node_id || self.skip_hostname_check || peer.names_a_node();
        if !(needs_id || self.is_member) || peer.node_ids().contains(&node) {
            return Ok(());
        }

        let advice = if peer.has_spiffe_id() {
            Advice::ChangeCode("map SPIFFE IDs to node ids with `ClientTls::identify`")
                .after("; ")
                .to_string()
        } else if needs_id {
            "; is this the address of another node?".to_owned()
        } else {
            let advice = Advice::ChangeCode(
                "or map its names with `ClientTls::identify`, or set `trust_claimed_ids` on this member's server",
            );
            format!("; members must prove their ids, so reissue it with that URI{}", advice.after(", "))
        };
        Err(format!(
            "the server's certificate does not name node {node} as gorums://node/{node}; it only has: \
             {peer}{advice}"
        ))
    }
}

impl_debug! {
    NamePolicy, |policy| identify = policy.identify.is_some(), require_node_id = policy.require_node_id,
    skip_hostname_check = policy.skip_hostname_check, is_member = policy.is_member
}
