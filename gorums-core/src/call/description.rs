//! The description of a call, and the messages that are made from it. [`start`](super::start) sends them.

use std::fmt::Debug;
use std::sync::Arc;

use tonic::metadata::MetadataMap;

use crate::call::intercept::{CallInterceptor, Chain, Override};
use crate::call::observed::CallTelemetry;
use crate::call::prepared::{Prepared, PreparedRequests};
use crate::call::request::{Template, Timing, encode};
use crate::call::stage::Stage;
use crate::codec::MessageError;
use crate::error::{Fault, NodeErrorKind};
use crate::id::MessageId;
use crate::link::calls::options::CallOptions;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::link::queue::Body;
use crate::method::Method;

/// A call that was described, but not sent yet.
pub(crate) struct Description<Req: 'static, Resp: 'static> {
    pub(crate) targets: Targets,
    pub(crate) method: &'static Method<Req, Resp>,
    pub(crate) request: Req,
    pub(crate) options: CallOptions,
    /// The interceptors of the call. They are boxed because most calls have none.
    pub(super) interceptors: Option<Box<Chain<Req, Resp>>>,
    /// The span and metrics of the call, once it was prepared; `None` if neither is enabled.
    pub(crate) telemetry: Option<Box<CallTelemetry>>,
    /// The user's settings for a staged call, which asks only some nodes at first; `None` to ask all at once.
    pub(crate) stage: Option<Box<Stage>>,
    is_sent_eagerly: bool,
}

impl<Req, Resp> Description<Req, Resp> {
    #[inline]
    pub(crate) fn new(targets: Targets, method: &'static Method<Req, Resp>, request: Req) -> Self {
        let mut options = targets.call_options().cloned().unwrap_or_default();
        if matches!(&targets, Targets::One(node) if node.order_key().is_some()) {
            options.order_key = None;
        }
        Self {
            targets,
            method,
            request,
            options,
            interceptors: None,
            telemetry: None,
            stage: None,
            is_sent_eagerly: false,
        }
    }

    pub(crate) fn add_interceptor(
        &mut self,
        intercepts_replies: bool,
        interceptor: impl CallInterceptor<Req, Resp>,
    ) {
        self.interceptors.get_or_insert_default().add(intercepts_replies, interceptor);
    }

    pub(crate) fn order_key(&self) -> u8 {
        self.options.order_key.unwrap_or(0)
    }

    pub(crate) fn node_count(&self) -> usize {
        self.targets.len()
    }

    /// Marks the call as sent eagerly by `send()`. It may never be awaited, so a full queue fails its request instead
    /// of making it wait.
    #[inline]
    pub(crate) fn with_eager_send(&mut self) -> &mut Self {
        self.is_sent_eagerly = true;
        self
    }

    /// Encodes the requests for all nodes, for a call that sends some of them later. They take the call's metadata along.
    pub(super) fn prepare_requests(
        &mut self,
        has_local: bool,
        overrides: &[Override<Req>],
    ) -> PreparedRequests {
        let codec = &self.method.request;
        let metadata = self.options.metadata.take();
        let prepare = |node_override: Option<&Override<Req>>| {
            if node_override.is_some_and(|node_override| node_override.skipped) {
                return Err(Fault::unsent(NodeErrorKind::Skipped, None));
            }
            let (message, metadata) = self.message_and_metadata(node_override);
            let encoded = codec.encoded(message).map_err(|error| self.encoding_fault(error))?;
            let local = has_local.then(|| (codec.keep)((codec.copy)(message), codec));
            Ok(Prepared { encoded, local_payload: local, metadata: metadata.cloned().map(Box::new) })
        };
        let overrides = overrides
            .iter()
            .map(|node_override| (!node_override.is_unchanged()).then(|| prepare(Some(node_override))));
        PreparedRequests {
            template: self.request_template(),
            metadata,
            shared_request: prepare(None),
            overrides: overrides.collect(),
        }
    }

    #[inline]
    pub(crate) fn request_template(&self) -> Template {
        Template::new(self.method, &self.options, self.is_sent_eagerly)
    }

    /// Builds a separate request body for a node that cannot share the call's common encoding.
    pub(super) fn body_for_one_node(
        &self,
        id: MessageId,
        timing: Timing,
        node: &Node,
        node_override: Option<&Override<Req>>,
    ) -> Result<Body, Fault> {
        match node_override {
            Some(node_override) if node_override.skipped => Err(Fault::unsent(NodeErrorKind::Skipped, None)),
            _ if node.channel().is_local() => self.local_body(id, timing, node_override),
            _ => self.encoded_body(id, timing, node, node_override),
        }
    }

    /// Encodes the request for a node in another process.
    #[inline(always)]
    pub(super) fn encoded_body(
        &self,
        id: MessageId,
        timing: Timing,
        node: &Node,
        node_override: Option<&Override<Req>>,
    ) -> Result<Body, Fault> {
        let (message, metadata) = self.message_and_metadata(node_override);
        let message = self.method.request.prepare(message).map_err(|error| self.encoding_fault(error))?;
        let outline = self.request_template().envelope_outline(id, timing, metadata);
        Ok(encode(node, &outline, message.len(), |buf| message.write(buf)))
    }

    /// Copies the request for a node in this process. An unencodable request fails, just as it does for a remote node.
    fn local_body(
        &self,
        id: MessageId,
        timing: Timing,
        node_override: Option<&Override<Req>>,
    ) -> Result<Body, Fault> {
        let (message, metadata) = self.message_and_metadata(node_override);
        let codec = &self.method.request;
        let len = codec.len(message).map_err(|error| self.encoding_fault(error))?;
        let len = self.request_template().envelope_outline(id, timing, metadata).encoded_len(len);
        Ok(self.request_template().local_body(
            (codec.keep)((codec.copy)(message), codec),
            timing,
            metadata,
            len,
        ))
    }

    fn encoding_fault(&self, error: MessageError) -> Fault {
        Fault::unsent(NodeErrorKind::Encode, Some(Arc::new(error.of(self.method.name()))))
    }

    /// The request and metadata for a node: those of the call, unless interceptors have changed them.
    fn message_and_metadata<'a>(
        &'a self,
        node_override: Option<&'a Override<Req>>,
    ) -> (&'a Req, Option<&'a MetadataMap>) {
        let message =
            node_override.and_then(|node_override| node_override.message.as_ref()).unwrap_or(&self.request);
        let metadata = node_override
            .and_then(|node_override| node_override.metadata.as_deref())
            .or(self.options.metadata.as_deref());
        (message, metadata)
    }
}

impl_debug! {
    Description<Req: Debug, Resp>, |call| targets = call.targets, method = call.method,
    request = call.request, options = call.options
}
