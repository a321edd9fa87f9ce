//! The context of a call's span, which travels in its metadata.

use tonic::metadata::MetadataMap;
use tracing::Span;

use crate::call::observed::Observed;
use crate::link::handling;
use crate::link::node::Targets;

/// The entries of the W3C recommendation "Trace Context". The calls that a handler makes inherit them from
/// its request.
const CONTEXT: [&str; 2] = ["traceparent", "tracestate"];

/// Adds the context of a call to its metadata.
#[inline]
pub(crate) fn inject(
    targets: &Targets,
    observed: Option<&Observed>,
    metadata: &mut Option<Box<MetadataMap>>,
) {
    handling::with_metadata(|inherited| {
        for key in CONTEXT {
            if let Some(value) = inherited.get(key)
                && metadata.as_ref().is_none_or(|own| !own.contains_key(key))
            {
                metadata.get_or_insert_default().insert(key, value.clone());
            }
        }
    });
    let first = targets.iter().next();
    if let Some(propagator) = first.and_then(|node| node.channel().pool().options().propagator.as_ref()) {
        let metadata = metadata.get_or_insert_default();
        match observed.map(Observed::span).filter(|span| !span.is_disabled()) {
            Some(span) => propagator.inject(span, metadata),
            None => propagator.inject(&Span::current(), metadata),
        }
    }
}
