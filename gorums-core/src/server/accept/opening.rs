//! The HTTP responses with which a server accepts or refuses a node stream.

use http::header::CONTENT_TYPE;
use http::request::Parts as Head;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use tonic::Status;

use crate::peer::identity::ServerIdentity;
use crate::transport::{Hop, announces, grpc_response, offered_features, write_status};
use crate::wire::{self, LoadReport};

/// The head of the response to a stream that was opened with the `request` headers, and is accepted.
pub(crate) fn accepted(
    request: &HeaderMap,
    hop: &Hop,
    server: ServerIdentity,
    load: &LoadReport,
) -> Response<()> {
    let mut response = response(hop);
    let headers = response.headers_mut();
    headers.insert(wire::ACCEPTED, HeaderValue::from(1));
    server.write(headers);
    if let Some(load) = load.to_header().filter(|_| announces(request, wire::FEATURE_BACKLOG)) {
        headers.insert(wire::LOAD_HEADER, load);
    }
    // The stream is accepted, because such a client may still send its messages uncompressed.
    if wire::compression(request).is_some() {
        headers.insert(wire::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    }
    response
}

/// The whole response to a stream that is refused. Its features tell the client that none of its requests was handled.
pub(crate) fn refused(status: &Status, hop: &Hop) -> Response<()> {
    let mut response = response(hop);
    write_status(status, hop, response.headers_mut());
    response
}

fn response(hop: &Hop) -> Response<()> {
    let mut response = grpc_response();
    response.headers_mut().insert(wire::FEATURES, offered_features(hop));
    response
}

/// The answer to a request that is not for a node stream.
pub(crate) fn misdirected(head: &Head, hop: &Hop) -> Option<Response<()>> {
    let (mut response, path) = (grpc_response(), head.uri.path());
    if path == wire::NODE_STREAM && head.method != Method::POST {
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    } else if !is_grpc(head) || path != wire::NODE_STREAM && !head.headers.contains_key(CONTENT_TYPE) {
        // Other clients would take the status 200 of a gRPC error for success.
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    } else if path != wire::NODE_STREAM {
        // The answer must not reveal which services exist, because no connect hook was asked.
        let status = tonic::Status::unimplemented(format!(
            "no gRPC service for {path} here; methods of gorums services are called over the stream {}",
            wire::NODE_STREAM
        ));
        write_status(&status, hop, response.headers_mut());
    } else {
        return None;
    }
    Some(response)
}

/// Simple clients leave out the content type.
pub(crate) fn is_grpc(head: &Head) -> bool {
    let Some(kind) = head.headers.get(CONTENT_TYPE) else { return head.method == Method::POST };
    matches!(kind.as_bytes().strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}
