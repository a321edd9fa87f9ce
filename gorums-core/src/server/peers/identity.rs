//! Whether a client is the node that it says it is, and services for members of the system only.

use tonic::Status;

use crate::id::NodeId;
use crate::link::node::Node;
use crate::server::handler::context::ServerContext;
use crate::server::handler::{Methods, Service};
use crate::server::peers::registry::Claim;
use crate::transport::PeerCertificates;

/// A service that only the members of the system can call, for example for calls between replicas.
///
/// ```
/// # use gorums_core as gorums;
/// # use gorums_core::{Methods, Service};
/// # #[derive(Clone)] struct Store;
/// # impl Service for Store { const NAME: &'static str = "Store"; fn register(self, _: &mut Methods) {} }
/// # #[derive(Clone)] struct Replica;
/// # impl Service for Replica { const NAME: &'static str = "Replica"; fn register(self, _: &mut Methods) {} }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums_core::SystemError> {
/// use gorums::{MembersOnly, System};
///
/// for bound in System::local_cluster(3).await? {
///     let system = bound.add_service(Store).add_service(MembersOnly(Replica)).serve();
///     // ..
///     system.stop().await?;
/// }
/// # Ok(()) }
/// ```
///
/// Other callers get `PERMISSION_DENIED`, and the handler does not run. Interceptors see these requests. The
/// members are those that the [`System`](crate::System) was made with, or those of the server's
/// [`membership`](crate::ServerBuilder::membership). A process can always call itself.
///
/// If the server has a [`Member`](crate::membership::Member) service or gets a new
/// [committee](crate::ServerHandle::set_committee), they follow the changes of the members.
///
/// **Without mutual TLS, this does not stop attackers:** any caller can claim to be a member, so it only
/// prevents mistakes. With mutual TLS, the certificate of the caller has to name a member, by a URI
/// `gorums://node/<id>`, or its key has to be pinned for one.
#[derive(Clone, Copy, Debug)]
pub struct MembersOnly<S>(pub S);

impl<S: Service> Service for MembersOnly<S> {
    const NAME: &'static str = S::NAME;

    fn register(self, methods: &mut Methods) {
        methods.add_checked(self.0, check_member);
    }
}

/// Refuses a caller that is not known to be a member.
fn check_member(context: &ServerContext) -> Result<(), Status> {
    let session = context.request().session();
    if session.is_local() {
        return Ok(());
    }
    let refused = |why| {
        let method = context.method();
        Err(Status::permission_denied(format!("{method} is for members of the system only, but {why}")))
    };
    let Some(registry) = session.registry().filter(|registry| registry.own_id().is_some()) else {
        let why = "this process is in none: make it a `System`, or give its server a `membership`";
        return refused(why.to_owned());
    };
    // The ids of clients were checked when they connected, and those of dialled nodes when this process connected to
    // them.
    let node = context.caller().map(Node::id);
    let certificates = context.peer_certificates();
    let named = certificates.map(PeerCertificates::node_ids).unwrap_or_default();
    if node.iter().chain(named).any(|id| registry.is_member(*id)) {
        return Ok(());
    }
    refused(match certificates {
        Some(shown) => format!("the caller's certificate names none (gorums://node/<id>), only: {shown}"),
        None => "the caller has not shown that it is one: a `System` does so by itself, and other callers need a certificate \
                 with their node id"
            .to_owned(),
    })
}

/// Refuses a client that claims to be a node that its certificate does not name. Without mutual TLS, there is no
/// certificate, and every claim is believed. With mutual TLS, a claim to be a member needs a certificate that names
/// this member. If a certificate names nodes, the client can only claim to be one of them. Returns what to believe: a
/// certificate that names no node does not help a client that may become a member later.
pub(crate) fn check(
    claim: Claim,
    certificates: Option<&PeerCertificates>,
    is_member: impl Fn(NodeId) -> bool,
) -> Result<Claim, Status> {
    let (Claim::Peer(id), Some(certificates)) = (claim, certificates) else { return Ok(claim) };
    if certificates.node_ids().contains(&id) {
        return Ok(claim);
    }
    if !is_member(id) && !certificates.is_of_node() {
        return Ok(Claim::Plain);
    }
    Err(Status::permission_denied(format!(
        "the client claims to be node {id}, but its certificate does not have the name gorums://node/{id}, only: \
         {certificates}"
    )))
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn who_is_believed() {
        let node = |id| NodeId::new(id).unwrap();
        let shown = |uri: &str| {
            let uris = if uri.is_empty() { vec![] } else { vec![uri.to_owned()] };
            PeerCertificates::new(vec![], vec!["host".into()], uris)
        };
        let members = |id: NodeId| id.get() <= 3;
        for (claim, uri, ok) in [
            (Claim::Peer(node(2)), "gorums://node/2", true),
            (Claim::Peer(node(2)), "gorums://node/3", false),
            (Claim::Peer(node(2)), "gorums://node/02", false),
            (Claim::Peer(node(2)), "spiffe://node/2", false),
            (Claim::Peer(node(2)), "", false),
            // Who is no member is not believed anyway, but must not lie.
            (Claim::Peer(node(9)), "", true),
            (Claim::Peer(node(9)), "gorums://node/9", true),
            (Claim::Peer(node(9)), "gorums://node/2", false),
            (Claim::Anonymous, "gorums://node/2", true),
            (Claim::Plain, "", true),
        ] {
            assert_eq!(check(claim, Some(&shown(uri)), members).is_ok(), ok, "{claim:?} {uri}");
            assert!(check(claim, None, members).is_ok(), "without certificates, as before");
        }
        let unnamed = check(Claim::Peer(node(9)), Some(&shown("")), members);
        assert_eq!(unnamed.ok(), Some(Claim::Plain), "it may be a member later");
        let found = shown("").identified(Some(node(2)));
        assert!(check(Claim::Peer(node(2)), Some(&found), members).is_ok());
        let found = shown("gorums://node/2").identified(None);
        assert!(check(Claim::Peer(node(2)), Some(&found), members).is_err(), "the function decides");
    }
}
