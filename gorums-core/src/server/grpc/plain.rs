//! Serves plain gRPC calls to the methods of gorums services.
//!
//! Each call gets its own [`Session`], as if it were the only request on a node stream, so it runs the same
//! handler under the same interceptors and limits. The handler writes to the session's outbox, which
//! [`response`] translates to gRPC.

mod compression;
mod context;
mod end_check;
mod handler;
mod hosted;
#[cfg(feature = "_mount")]
mod mounted;
mod requests;
mod response;
mod slots;

use std::mem;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use smallvec::SmallVec;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::server::TcpConnectInfo;

pub use self::context::GrpcContext;
use self::context::call_id;
use self::end_check::EndCheck;
use self::handler::Resources;
pub(super) use self::hosted::{Hosted, InterceptedService};
use self::requests::RequestReader;
pub(super) use self::response::refusal;
use self::slots::HandlerSlots;
use crate::codec::OPENING;
use crate::error::{Advice, never_started};
use crate::id::NodeId;
use crate::link::channel::Channel;
use crate::method::Exchange;
use crate::peer::access::REQUEST_OVERHEAD;
use crate::server::grpc::cutoff::deadline;
use crate::server::grpc::peer::GrpcPeer;
use crate::server::handler::active::{Metadata, RequestInfo, RequestSlot};
use crate::server::handler::{Handler, Methods};
use crate::server::peers::origin::Origin;
use crate::server::refusal::{Admitted, needs_proof};
use crate::server::serving::Serving;
use crate::server::session::source::RequestSource;
use crate::server::session::{Peer, Session};
use crate::wire;

/// Method names up to this length, which covers most, are looked up without allocating.
const INLINE_NAME_BYTES: usize = 64;

/// State shared by a server's plain gRPC calls.
#[derive(Default)]
pub(crate) struct PlainGrpc {
    slots: HandlerSlots,
    /// A placeholder channel through which sessions find the server's options. Nothing is ever sent on it.
    channel: OnceLock<Arc<Channel>>,
}

/// A plain gRPC call whose client has been admitted.
pub(super) struct PlainCall<'a> {
    /// The request head, including any extensions added by a host server's layers. It is borrowed, so that
    /// futures do not hold copies of it.
    pub(super) head: &'a mut Parts,
    pub(super) body: Body,
    pub(super) origin: &'a Origin,
    pub(super) client: Admitted,
    pub(super) arrived: Instant,
}

impl PlainCall<'_> {
    /// Converts the call into the request for a hosted service.
    pub(super) fn into_request(self) -> Request<Body> {
        let Self { head, body, origin, client, .. } = self;
        let mut head = mem::replace(head, Request::new(()).into_parts().0);
        head.extensions.insert(GrpcPeer { address: origin.address, certificates: client.certificates });
        head.extensions.insert(TcpConnectInfo { local_addr: None, remote_addr: origin.address });
        Request::from_parts(head, body)
    }
}

impl PlainGrpc {
    /// Runs a call until its response begins. Until then, the caller must enforce the deadline and watch for
    /// revocation of the client's permit.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the response body cancels the request.
    pub(super) async fn answer(
        &self,
        server: &Serving,
        call: PlainCall<'_>,
    ) -> Result<Response<Body>, Status> {
        let PlainCall { head, body, origin, client: Admitted { certificates, permit, .. }, arrived } = call;
        let options = &server.pool.options().transport;
        let like_tonic = server.options.like_tonic();

        let methods = offered_methods(server).await?;
        let handler = find(&methods, head.uri.path())?;
        check_headers(&head.headers, options.max_metadata_size)?;
        let deadline = deadline(&head.headers, arrived)?;

        let mut reader = RequestReader::new(body, &head.headers, options.max_message_size, permit.clone());
        let context = Arc::new(GrpcContext::new(&head.headers, permit.clone(), like_tonic));
        let exchange = handler.call_type().exchange();
        let mut confirming_end = None;
        let payload = if exchange == Exchange::RequestStream {
            let (check, confirming) = EndCheck::new();
            reader.end_check = Some(check);
            confirming_end = Some(Box::pin(confirming));
            context.offer_upload(reader);
            Bytes::from_static(OPENING)
        } else {
            let (message, is_compressed) = reader.only_message().await?;
            context.set_request_compressed(is_compressed);
            message
        };

        let charge = permit.try_charge_handler(|| payload.len() + REQUEST_OVERHEAD)?;
        let limit = like_tonic.map_or(options.max_concurrent_requests, |tonic| tonic.max_concurrent_requests);
        let slot = self.slots.take(origin.connection, limit).await;

        if server.pool.abort_signal.token().is_cancelled() {
            return Err(shutting_down());
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(never_started("the deadline passed before the handler could start".to_owned()));
        }

        let metadata = MetadataMap::from_headers(mem::take(&mut head.headers));
        let info = RequestInfo {
            id: call_id(),
            turn: 0,
            method: handler.name(),
            call_type: handler.call_type(),
            received: arrived,
            // tonic stops enforcing the deadline once the response has begun. A streaming response begins as
            // soon as its handler starts, so streaming calls get no deadline when imitating tonic.
            deadline: deadline.filter(|_| like_tonic.is_none() || exchange != Exchange::ReplyStream),
            metadata: Metadata::OfConnection,
            size: 0,
        };

        let peer = Peer {
            address: origin.address,
            metadata,
            certificates,
            needs_proof: needs_proof(server, origin),
            refused: None,
            node: None,
            permit: Some(permit),
            grpc: Some(context.clone()),
            #[cfg(feature = "_mount")]
            extensions: mem::take(&mut head.extensions),
        };

        let session = open_session(server, &self.channel, peer, &context);
        let request = RequestSlot::default().start(&session, info);
        let resources = Resources { _slot: slot, _charge: charge };
        handler::start(server, handler, (&request, &context), payload, resources, arrived);

        tokio::select! {
            biased;
            response = response::begin(request, context) => Ok(response),
            Some(never) = OptionFuture::from(confirming_end) => match never {},
        }
    }
}

/// Creates the session for one call. `channel` caches the placeholder through which it finds the server's
/// options.
fn open_session(
    server: &Serving,
    channel: &OnceLock<Arc<Channel>>,
    peer: Peer,
    context: &GrpcContext,
) -> Arc<Session> {
    let channel = channel.get_or_init(|| Channel::new(server.pool.clone(), NodeId::MAX, "gRPC".into()));
    Session::new(
        RequestSource::Accepted(peer),
        channel.clone(),
        context.outbox.clone(),
        server.grpc_tasks().clone(),
        Some(server.registry.clone()),
    )
}

/// Removes the claimed node id before a plain gRPC call is admitted. Only a certificate can identify a gRPC
/// client as a node.
pub(super) fn remove_claim(headers: &mut HeaderMap) {
    headers.remove(&wire::header::NODE_ID);
}

/// Waits for the services, which a `System` adds after it has bound its server.
async fn offered_methods(server: &Serving) -> Result<Arc<Methods>, Status> {
    let offered = &server.services.offered;
    if !offered.is_cancelled() {
        server.pool.closing().run_until_cancelled(offered.cancelled()).await.ok_or_else(shutting_down)?;
    }
    Ok(server.services.methods())
}

fn find<'a>(methods: &'a Methods, path: &str) -> Result<&'a Handler, Status> {
    let handler = method_name(path).and_then(|name| methods.get(str::from_utf8(&name).ok()?));
    match handler.filter(|handler| !handler.is_internal()) {
        Some(handler) if handler.is_protobuf => Ok(handler),
        Some(_) => Err(Status::unimplemented(format!(
            "the messages of {path} are not plain protobuf; call it with a gorums client"
        ))),
        None => Err(Status::unimplemented(format!("this server has no method {path}"))),
    }
}

/// Turns the path `/storage.Storage/Read` into the name `storage.Storage.Read`.
fn method_name(path: &str) -> Option<SmallVec<u8, INLINE_NAME_BYTES>> {
    let mut name = SmallVec::from(path.strip_prefix('/')?.as_bytes());
    let slash = name.iter().position(|byte| *byte == b'/')?;

    // Each method must have exactly one path, because hooks and proxies authorize calls by path.
    if name[slash..].contains(&b'.') {
        return None;
    }
    name[slash] = b'.';
    Some(name)
}

fn check_headers(headers: &HeaderMap, max_metadata_size: usize) -> Result<(), Status> {
    if let Some(kind) = headers.get(CONTENT_TYPE)
        && let Some(format) = kind.as_bytes().strip_prefix(b"application/grpc+")
        && !format.starts_with(b"proto")
    {
        return Err(Status::unimplemented(format!(
            "the content type {kind:?} is not supported; send protobuf"
        )));
    }

    match wire::metadata_size(headers) {
        size if size > max_metadata_size => Err(Status::resource_exhausted(format!(
            "metadata of {size} bytes is larger than the limit of {max_metadata_size}{}",
            Advice::ChangeCode("raise `max_metadata_size`").after(": ")
        ))),
        _ => Ok(()),
    }
}

fn shutting_down() -> Status {
    Status::unavailable("the node is shutting down")
}
