//! Method descriptors, which hold a method's name, call type and message encoding.

pub(crate) mod cache;
mod catalog;
pub(crate) mod reply_order;

use prost::Message;
#[cfg(feature = "postcard")]
use serde::{Serialize, de::DeserializeOwned};

use self::catalog::call_types;
use self::reply_order::ReplyOrder;
use crate::codec::custom::{Codec, custom};
use crate::codec::{Format, NOTHING};

call_types! {
    /// How a method is called.
    ///
    /// ```
    /// use gorums::{CallType, Next, Reply, ServerCall, Status};
    ///
    /// /// A server interceptor that accepts only quorum calls.
    /// async fn only_quorum_calls(call: ServerCall, next: Next) -> Result<Reply, Status> {
    ///     match call.call_type() {
    ///         CallType::QuorumCall => next.run(call).await,
    ///         _ => Err(Status::permission_denied("only quorum calls")),
    ///     }
    /// }
    /// ```
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    #[non_exhaustive]
    pub enum CallType {
        /// One node, one reply.
        Rpc,
        /// One node, no reply.
        Unicast,
        /// All nodes of a configuration, no replies.
        Multicast,
        /// All nodes of a configuration, one reply from each. A quorum of replies decides.
        QuorumCall,
        /// All nodes of a configuration, any number of replies from each.
        StreamingQuorumCall,
        /// One node, a stream of requests, one reply.
        Upload,
        /// All nodes of a configuration, a stream of requests, one reply from each. A quorum of replies
        /// decides.
        QuorumUpload,
    }
}

impl CallType {
    /// Whether the caller gets no reply.
    pub const fn is_one_way(self) -> bool {
        matches!(self.exchange(), Exchange::OneWay)
    }

    /// Returns which messages a call exchanges with each node. Prefer this to comparing call types, because
    /// the compiler cannot tell whether a comparison should include a new type.
    #[inline]
    pub(crate) const fn exchange(self) -> Exchange {
        match self {
            Self::Rpc | Self::QuorumCall => Exchange::Unary,
            Self::Unicast | Self::Multicast => Exchange::OneWay,
            Self::StreamingQuorumCall => Exchange::ReplyStream,
            Self::Upload | Self::QuorumUpload => Exchange::RequestStream,
        }
    }
}

/// The messages that a call exchanges with one node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exchange {
    /// One request, one reply.
    Unary,
    /// One request, no reply.
    OneWay,
    /// One request, any number of replies.
    ReplyStream,
    /// Any number of requests, one reply.
    RequestStream,
}

/// Describes a method with request type `Req` and reply type `Resp`. For a one-way method, `Resp` is `()`.
///
/// Generated code defines a constant of this type for each method.
pub struct Method<Req: 'static, Resp: 'static> {
    pub(crate) facts: MethodInfo,
    pub(crate) request: Format<Req>,
    pub(crate) response: Format<Resp>,
    pub(crate) reply_order: ReplyOrder<Resp>,
}

/// The parts of a method descriptor that do not depend on the message types.
#[derive(Clone, Copy)]
pub(crate) struct MethodInfo {
    pub(crate) name: &'static str,
    pub(crate) call_type: CallType,
    pub(crate) idempotent: bool,
    pub(crate) concurrent: bool,
    /// Implies `concurrent`.
    pub(crate) parallel: bool,
}

impl<Req, Resp> Method<Req, Resp>
where
    Req: Message + Default + Clone + 'static,
    Resp: Message + Default + Clone + 'static,
{
    /// Describes a method that uses protobuf messages. `name` is the full name, such as
    /// `storage.Storage.ReadQC`.
    pub const fn prost(name: &'static str, call_type: CallType) -> Self {
        Self::with_codecs(name, call_type, Format::PROST, Format::PROST)
    }
}

#[cfg(feature = "postcard")]
impl<Req, Resp> Method<Req, Resp>
where
    Req: Serialize + DeserializeOwned + Clone + Send + Sync + 'static,
    Resp: Serialize + DeserializeOwned + Clone + Send + Sync + 'static,
{
    /// Describes a method whose messages are plain serde types, encoded with
    /// [postcard](https://postcard.jamesmunns.com/wire-format). `name` is the full name, such as
    /// `storage.Storage.ReadQC`.
    ///
    /// If a request cannot be encoded, the call fails with
    /// [`NodeErrorKind::Encode`](crate::NodeErrorKind::Encode). If a reply cannot be encoded, the call fails
    /// with status `INTERNAL`. Messages with too many or too few bytes fail to decode.
    pub const fn postcard(name: &'static str, call_type: CallType) -> Self {
        Self::with_codecs(name, call_type, Format::POSTCARD, Format::POSTCARD)
    }
}

impl<Req, Resp> Method<Req, Resp> {
    /// Describes a method that uses the [`Codec`] `C`. `name` is the full name, such as
    /// `storage.Storage.ReadQC`.
    pub const fn with_codec<C: Codec<Req> + Codec<Resp>>(name: &'static str, call_type: CallType) -> Self
    where
        Req: Clone + Send + Sync,
        Resp: Clone + Send + Sync,
    {
        let mut response = custom::<C, Resp>();
        if call_type.is_one_way() {
            // A one-way method gets no reply, and a codec might fail to decode `()` from empty input.
            response.open = |_| (custom::<C, Resp>().open)((NOTHING.keep)((), &NOTHING));
        }
        Self::with_codecs(name, call_type, custom::<C, Req>(), response)
    }

    /// Describes a method with these codecs.
    #[doc(hidden)]
    pub const fn with_codecs(
        name: &'static str,
        call_type: CallType,
        request: Format<Req>,
        response: Format<Resp>,
    ) -> Self {
        Self {
            facts: MethodInfo { name, call_type, idempotent: false, concurrent: false, parallel: false },
            request,
            response,
            reply_order: ReplyOrder::NONE,
        }
    }

    /// Sets how the counting terminals choose among the replies.
    #[doc(hidden)]
    #[must_use]
    pub const fn reply_order(mut self, order: ReplyOrder<Resp>) -> Self {
        self.reply_order = order;
        self
    }

    /// Marks the method as idempotent: handling a request twice has the same effect as handling it once, so
    /// gorums may resend it after a lost connection.
    #[must_use]
    pub const fn idempotent(mut self) -> Self {
        self.facts.idempotent = true;
        self
    }

    /// Lets this method's handlers run concurrently: they start in order, but none waits for the previous one
    /// to return.
    ///
    /// Use it if order does not matter once a handler has started, and handlers wait for a disk, a timer or
    /// another node.
    #[must_use]
    pub const fn concurrent(mut self) -> Self {
        self.facts.concurrent = true;
        self
    }

    /// Lets this method's handlers run in parallel. A request waits for its turn, and then its interceptors
    /// and handler run entirely in a separate task, so later requests may overtake it. Implies
    /// [`concurrent`](Self::concurrent).
    ///
    /// Use it if order does not matter, and handlers compute or block before they first yield.
    #[must_use]
    pub const fn parallel(mut self) -> Self {
        self.facts.concurrent = true;
        self.facts.parallel = true;
        self
    }

    /// The full name on the wire: `storage.Storage.ReadQC`.
    pub const fn name(&self) -> &'static str {
        self.facts.name
    }

    /// How the method is called.
    pub const fn call_type(&self) -> CallType {
        self.facts.call_type
    }

    /// Whether a request can be resent even if it may already have been handled.
    pub const fn is_idempotent(&self) -> bool {
        self.facts.idempotent
    }

    /// Whether the next request may start while a handler of this method runs.
    pub const fn is_concurrent(&self) -> bool {
        self.facts.concurrent
    }

    /// Whether each of this method's handlers starts in its own task.
    pub const fn is_parallel(&self) -> bool {
        self.facts.parallel
    }
}

impl_debug! {
    Method<Req, Resp>, |method| name = method.facts.name, call_type = method.facts.call_type,
    idempotent = method.facts.idempotent, concurrent = method.facts.concurrent, parallel = method.facts.parallel
}

/// Describes a method that takes a stream of `Req` and replies once with `Resp`.
///
/// Generated code defines a constant of this type for each upload method.
pub struct UploadMethod<Req: 'static, Resp: 'static> {
    /// The method for the initial request, which starts the upload's handler.
    pub(crate) opening: Method<(), Resp>,
    pub(crate) request: Format<Req>,
}

impl<Req, Resp> UploadMethod<Req, Resp> {
    /// Describes a method that uses the [`Codec`] `C`. `name` is the full name, such as
    /// `storage.Storage.Restore`.
    pub const fn with_codec<C: Codec<Req> + Codec<Resp>>(name: &'static str, call_type: CallType) -> Self
    where
        Req: Clone + Send + Sync,
        Resp: Clone + Send + Sync,
    {
        Self::with_codecs(name, call_type, custom::<C, Req>(), custom::<C, Resp>())
    }

    /// Describes a method with these codecs.
    #[doc(hidden)]
    pub const fn with_codecs(
        name: &'static str,
        call_type: CallType,
        request: Format<Req>,
        response: Format<Resp>,
    ) -> Self {
        Self { opening: Method::with_codecs(name, call_type, Format::OPENING, response), request }
    }

    /// Sets how the counting terminals choose among the replies.
    #[doc(hidden)]
    #[must_use]
    pub const fn reply_order(mut self, order: ReplyOrder<Resp>) -> Self {
        self.opening.reply_order = order;
        self
    }

    /// Lets the next request start as soon as this method's handler starts, rather than when it begins to
    /// read.
    #[must_use]
    pub const fn concurrent(mut self) -> Self {
        self.opening.facts.concurrent = true;
        self
    }

    /// Lets this method's handlers run in parallel. See [`Method::parallel`].
    #[must_use]
    pub const fn parallel(mut self) -> Self {
        self.opening.facts.concurrent = true;
        self.opening.facts.parallel = true;
        self
    }

    /// The full name on the wire: `storage.Storage.Restore`.
    pub const fn name(&self) -> &'static str {
        self.opening.facts.name
    }

    /// How the method is called.
    pub const fn call_type(&self) -> CallType {
        self.opening.facts.call_type
    }
}

impl_debug! { UploadMethod<Req, Resp>, |method| name = method.name(), call_type = method.call_type() }
