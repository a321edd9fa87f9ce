//! Determines a method's call type from its options and `stream` keywords.

use crate::model::CallType;

/// Returns the call type selected by the options, and any problems, each with advice. If there are problems,
/// the call type is a best guess, so that checking can continue.
///
/// `client_streaming` means `rpc M(stream Request)`, and `server_streaming` means
/// `returns (stream Response)`.
pub fn call_type(
    chosen: &[CallType],
    client_streaming: bool,
    server_streaming: bool,
) -> (CallType, Vec<(String, &'static str)>) {
    let mut mistakes = Vec::new();
    if chosen.len() > 1 {
        let names: Vec<_> = chosen.iter().map(|call_type| call_type.name()).collect();
        mistakes.push((
            format!("a method can only have one call type, but this one has {}", names.join(" and ")),
            "keep only one of these options",
        ));
    }

    if client_streaming && server_streaming && !chosen.contains(&CallType::Multicast) {
        mistakes.push(("a method cannot have streams in both directions".to_owned(), "remove one `stream`"));
    } else if client_streaming && chosen.contains(&CallType::Unicast) {
        mistakes.push((
            "a unicast cannot take a stream of requests".to_owned(),
            "use `option (gorums.rpc) = true;` instead, or remove `stream`",
        ));
    }

    let call_type = match chosen.first().copied().unwrap_or(CallType::Rpc) {
        CallType::QuorumCall if server_streaming => CallType::StreamingQuorumCall,
        CallType::Rpc if server_streaming => {
            if chosen.is_empty() {
                mistakes.push((
                    "a method that replies with a stream needs a call type".to_owned(),
                    "add `option (gorums.rpc) = true;` to call one node, or `option (gorums.quorumcall) = true;` to \
                     call all nodes",
                ));
                CallType::Rpc
            } else {
                CallType::StreamingRpc
            }
        }
        other if server_streaming => {
            mistakes.push((
                format!("{} cannot reply with a stream", other.with_article()),
                "add `option (gorums.quorumcall) = true;`, or remove `stream`",
            ));
            other
        }
        CallType::Rpc if client_streaming => CallType::Upload,
        CallType::QuorumCall if client_streaming => CallType::QuorumUpload,
        // As in Go, a multicast may declare a request stream, since each call is one message on a stream.
        other => other,
    };

    (call_type, mistakes)
}
