//! Restricts a service to the system's members.

use tonic::Status;

use crate::link::node::Node;
use crate::server::handler::context::ServerContext;
use crate::server::handler::{Methods, Service};
use crate::transport::PeerCertificates;

/// A service restricted to members of the system, such as one used between replicas.
///
/// ```
/// # use gorums::{Methods, Service};
/// # #[derive(Clone)] struct Store;
/// # impl Service for Store { const NAME: &'static str = "Store"; fn register(self, _: &mut Methods) {} }
/// # #[derive(Clone)] struct Replica;
/// # impl Service for Replica { const NAME: &'static str = "Replica"; fn register(self, _: &mut Methods) {} }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::SystemError> {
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
/// Other callers get `PERMISSION_DENIED`, and the handler does not run. Interceptors still see these
/// requests. The members come from the [`System`](crate::System) or from the server's
/// [`membership`](crate::ServerBuilder::membership). A process can always call itself.
///
/// If the server has a [`Member`](crate::membership::Member) service or gets a new
/// [committee](crate::ServerHandle::set_committee), the check tracks membership changes. A removed member
/// is disconnected, which ends its open streaming calls and uploads.
///
/// **Without TLS, this does not stop attackers:** any caller can claim to be a member, so it only prevents
/// mistakes. With TLS, the caller's certificate must identify a member through a `gorums://node/<id>` URI or
/// `identify`, or its key must be pinned for one. A custom transport or host server can instead vouch for the
/// caller with `verified_as`.
#[derive(Clone, Copy, Debug)]
pub struct MembersOnly<S>(pub S);

impl<S: Service> Service for MembersOnly<S> {
    const NAME: &'static str = S::NAME;

    fn register(self, methods: &mut Methods) {
        methods.add_checked(self.0, check_member);
    }
}

/// Rejects a caller that is not known to be a member.
fn check_member(context: &ServerContext) -> Result<(), Status> {
    let session = &context.request().session;
    if session.is_local() {
        return Ok(());
    }

    let refused = |why| {
        let method = context.method();
        Err(Status::permission_denied(format!("{method} is restricted to members of the system, but {why}")))
    };
    let Some(registry) = session.registry().filter(|registry| registry.own_id().is_some()) else {
        let why = "this process is not part of one: make it a `System`, or give its server a `membership`";
        return refused(why.to_owned());
    };

    // These ids have already been verified: a client's when it connected, and a dialled node's when this
    // process connected to it.
    let node = context.caller().map(Node::id);
    let certificates = context.peer_certificates();
    let named = certificates.map_or_default(PeerCertificates::node_ids);
    if node.iter().chain(named).any(|id| registry.is_member(*id)) {
        return Ok(());
    }

    refused(match certificates {
        Some(shown) => {
            format!("the caller's certificate does not name a member (gorums://node/<id>), only: {shown}")
        }
        None => "the caller has not identified itself as a member: a `System` does so automatically, and \
                 other callers need a certificate with their node id"
            .to_owned(),
    })
}
