//! The message of the [`cancel`](super::FEATURE_CANCEL) feature.

use bytes::BytesMut;

use super::{CANCEL, Outline, encode};

/// The payload for [`CancelReason::Superseded`].
const SUPERSEDED: &[u8] = &[1];

/// Why a caller cancels a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CancelReason {
    /// The caller has stopped waiting, possibly because the node took too long.
    Abandoned,
    /// The call has hedged, and succeeded without this request. No deadline was missed.
    Superseded,
}

impl CancelReason {
    pub(crate) fn read(payload: &[u8]) -> Self {
        if payload == SUPERSEDED { Self::Superseded } else { Self::Abandoned }
    }

    /// Appends the message that cancels request `id`.
    pub(crate) fn write(self, id: u64, buf: &mut BytesMut) {
        let payload = if self == Self::Superseded { SUPERSEDED } else { &[] };
        encode(buf, &Outline::reply(id, CANCEL), payload.len(), |buf| buf.extend_from_slice(payload));
    }
}
