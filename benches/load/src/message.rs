//! The messages that all contenders exchange.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::tail::Cost;

/// A request.
#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
pub(crate) struct Request {
    /// The requested reply length, in bytes. If it equals the payload's length, the payload is echoed.
    #[prost(uint32, tag = "1")]
    pub(crate) reply_bytes: u32,
    /// How many replies a streaming call should produce.
    #[prost(uint32, tag = "2")]
    pub(crate) updates: u32,
    /// Arbitrary bytes.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) payload: Bytes,
    /// Whether the request takes much longer than `--work`. tarpc does not support that option, so its
    /// encoding omits this field.
    #[prost(bool, tag = "4")]
    #[serde(skip)]
    pub(crate) is_expensive: bool,
}

/// A reply.
#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
pub(crate) struct Reply {
    /// A payload of the requested length.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) payload: Bytes,
}

/// A request on a stream that many calls share.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct NumberedRequest {
    /// The id of the call that this request belongs to.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// The request itself.
    #[prost(message, required, tag = "2")]
    pub(crate) request: Request,
}

/// A reply on a stream that many calls share.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct NumberedReply {
    /// The id of the call that this reply belongs to.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// A payload of the requested length.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) payload: Bytes,
}

/// The maximum reply length that a request can ask for, in bytes.
pub(crate) const MAX_REPLY: usize = 4 << 20;

impl Request {
    pub(crate) fn cost(&self) -> Cost {
        if self.is_expensive { Cost::Expensive } else { Cost::Usual }
    }

    /// Builds the reply to this request, without copying any bytes.
    pub(crate) fn reply(self) -> Reply {
        Reply { payload: answer(self.payload, self.reply_bytes) }
    }
}

/// Returns `payload` if it already has the requested length, or else static filler bytes of that length.
pub(crate) fn answer(payload: Bytes, reply_bytes: u32) -> Bytes {
    static BYTES: [u8; MAX_REPLY] = [7; MAX_REPLY];
    let len = (reply_bytes as usize).min(MAX_REPLY);
    if len == payload.len() { payload } else { Bytes::from_static(&BYTES[..len]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_has_requested_length() {
        for (len, reply_bytes, expected) in
            [(16, 16, 16), (16, 0, 0), (0, 1_000, 1_000), (3, u32::MAX, MAX_REPLY)]
        {
            let request = Request { reply_bytes, payload: vec![1; len].into(), ..Request::default() };
            assert_eq!(request.reply().payload.len(), expected);
        }
    }

    #[test]
    fn echoed_payload_is_not_copied() {
        let payload = Bytes::from(vec![1; 100]);
        assert_eq!(answer(payload.clone(), 100).as_ptr(), payload.as_ptr());
    }
}
