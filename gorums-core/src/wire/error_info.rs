//! The detail in which gorums says whether a request may have taken effect.

use bytes::Bytes;
use prost::Message;

use super::status::Any;

/// The reason of a request that may have taken effect, whatever the code of its status.
pub(crate) const MAY_HAVE_RUN: &str = "MAY_HAVE_TAKEN_EFFECT";

/// The metadata key that stands for [`MAY_HAVE_RUN`] in a status whose details are the user's, and have to stay as they
/// are. On the wire, the reason also follows as the last detail, for callers that do not know this key.
pub(crate) const AMBIGUOUS: &str = "gorums-ambiguous";

const DOMAIN: &str = "gorums";

/// `google.rpc.ErrorInfo`, without its metadata.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ErrorInfo {
    #[prost(string, tag = "1")]
    pub(crate) reason: String,
    #[prost(string, tag = "2")]
    pub(crate) domain: String,
}

impl ErrorInfo {
    pub(crate) const TYPE: &str = "type.googleapis.com/google.rpc.ErrorInfo";

    /// The encoded detail with this reason.
    pub(crate) fn pack(reason: &str) -> Bytes {
        Any::pack(Self::TYPE, Self { reason: reason.to_owned(), domain: DOMAIN.to_owned() }.encode_to_vec())
    }

    /// The reason in an encoded detail, if gorums has given it.
    pub(crate) fn reason(detail: &Bytes) -> Option<String> {
        let any = Any::decode(detail.clone()).ok().filter(|any| any.type_url == Self::TYPE)?;
        Self::decode(any.value).ok().filter(|info| info.domain == DOMAIN).map(|info| info.reason)
    }
}
