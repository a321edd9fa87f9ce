//! Decides which services and methods of a `.proto` file belong to gorums, and which are left to ordinary gRPC.

use prost_reflect::{MethodDescriptor, ServiceDescriptor};

/// Whether a method has an option of `gorums.proto`.
pub(crate) fn is_marked(method: &MethodDescriptor) -> bool {
    method.options().extensions().any(|(extension, _)| extension.full_name().starts_with("gorums."))
}

pub(crate) fn has_marked_method(service: &ServiceDescriptor) -> bool {
    service.methods().any(|method| is_marked(&method))
}

/// Whether a method replies with an ordinary gRPC stream, which no call type of gorums matches.
///
/// In a file without any option, the user has probably forgotten `quorumcall`, so the method is reported as a mistake instead.
pub(crate) fn is_grpc_stream(method: &MethodDescriptor) -> bool {
    method.is_server_streaming()
        && !is_marked(method)
        && method.parent_file().services().any(|service| has_marked_method(&service))
}

/// The reason why a whole service counts as ordinary gRPC, and the edit that would change that.
pub(crate) fn grpc_reason(service: &ServiceDescriptor) -> Option<(&'static str, &'static str)> {
    if has_marked_method(service) {
        None
    } else if service.methods().any(|method| method.is_client_streaming() && method.is_server_streaming()) {
        Some(("has streams in both directions", "add `option (gorums.rpc) = true;` to its other methods"))
    } else if service.methods().any(|method| method.is_client_streaming()) {
        Some(("takes a stream of requests", "add `option (gorums.rpc) = true;`"))
    } else {
        service.methods().any(|method| is_grpc_stream(&method)).then_some((
            "replies with a stream",
            "add `option (gorums.rpc) = true;` or `option (gorums.quorumcall) = true;`",
        ))
    }
}
