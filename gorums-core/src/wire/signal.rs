//! The control messages of the [`credit`](super::FEATURE_CREDIT) feature, which provides per-call flow
//! control and request streams.
//!
//! A signal carries its call's sequence number, but its *sender's* initiator bit, so it is never mistaken for
//! a reply.
//!
//! Each streaming call and upload has its own window, under these rules:
//!
//! - Each message costs some credit beyond its size, so that even empty messages use it up. A sender with any
//!   credit left may send one whole message, so a message that is larger than the window can still be sent.
//! - An upload gets its first window only when its handler starts. That costs a round trip. In return, the
//!   node receives no chunks for an upload that it rejects, or that is still waiting for its turn.
//! - A handler that waits for credit, or for the next chunk of an upload, releases its turn. Otherwise, there
//!   could be a deadlock: the caller might wait for the answer to its next request before it reads more
//!   replies or sends more chunks.
//! - A chunk that goes to all nodes is encoded once; with `scatter`, each node's chunk is encoded separately.
//! - Chunks bypass the request queue, because they have to stay on the stream where their handler runs,
//!   whereas queued requests move to the new stream when the old one is retired. Chunks and queued requests
//!   take turns, so that an upload cannot starve the queue.

use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::{BACKLOG_CREDIT, Message, Outline, encode};

/// The method name for [`Signal::Data`].
pub(crate) const DATA: &str = "gorums.Data";
const DATA_END: &str = "gorums.DataEnd";
const DATA_ABORT: &str = "gorums.DataAbort";
const DATA_BLOCKED: &str = "gorums.DataBlocked";
const DATA_CREDIT: &str = "gorums.DataCredit";
const DATA_STOP: &str = "gorums.DataStop";
const CREDIT: &str = "gorums.Credit";
const BLOCKED: &str = "gorums.Blocked";

/// The initial credit for a reply stream. A request stream starts with no credit.
pub(crate) const REPLY_CREDIT: usize = 4 << 20;

/// The request credit that each end starts with when the [`backlog`](super::FEATURE_BACKLOG) feature is
/// enabled.
pub(crate) const REQUEST_CREDIT: usize = 4 << 20;

/// Returns the credit consumed by a payload of `len` bytes. A sender may send as long as it has any credit
/// left.
pub(crate) const fn cost(len: usize) -> usize {
    len + 128
}

pub(crate) enum Signal {
    /// Sent by the caller to grant more credit for replies, encoded as a varint.
    Credit(u64),
    /// Sent by the handler when a reply is waiting for credit.
    Blocked,
    /// Sent by the caller with the next request of an upload.
    Data(Bytes),
    /// Sent by the caller when the upload is complete.
    DataEnd,
    /// Sent by the caller when it has no more data for the upload. Unless `DataEnd` was sent first, the
    /// upload is incomplete.
    DataAbort,
    /// Sent by the caller when a request is waiting for credit.
    DataBlocked,
    /// Sent by the handler to grant more credit for requests, encoded as a varint.
    DataCredit(u64),
    /// Sent by the handler when it stops reading requests.
    DataStop,
    /// Sent by either end to grant stream-wide credit for the requests of new calls, encoded as a varint.
    BacklogCredit(u64),
}

impl Signal {
    /// Parses a signal, or returns `None` for any other message. A malformed credit is treated as zero.
    pub(crate) fn read(message: &Message<'_>) -> Option<Self> {
        let credit = || decode_varint(&mut message.payload()).unwrap_or(0);
        Some(match message.method() {
            CREDIT => Self::Credit(credit()),
            BLOCKED => Self::Blocked,
            DATA => Self::Data(message.payload()),
            DATA_ABORT => Self::DataAbort,
            DATA_END => Self::DataEnd,
            DATA_BLOCKED => Self::DataBlocked,
            DATA_CREDIT => Self::DataCredit(credit()),
            DATA_STOP => Self::DataStop,
            BACKLOG_CREDIT => Self::BacklogCredit(credit()),
            _ => return None,
        })
    }

    pub(crate) fn write(&self, id: u64, buf: &mut BytesMut) {
        let (method, credit) = match *self {
            Self::Credit(credit) => (CREDIT, Some(credit)),
            Self::Blocked => (BLOCKED, None),
            Self::Data(ref data) => {
                return encode(buf, &Outline::reply(id, DATA), data.len(), |buf| buf.extend_from_slice(data));
            }
            Self::DataEnd => (DATA_END, None),
            Self::DataAbort => (DATA_ABORT, None),
            Self::DataBlocked => (DATA_BLOCKED, None),
            Self::DataCredit(credit) => (DATA_CREDIT, Some(credit)),
            Self::DataStop => (DATA_STOP, None),
            Self::BacklogCredit(credit) => (BACKLOG_CREDIT, Some(credit)),
        };

        let write_credit = |buf: &mut _| credit.into_iter().for_each(|credit| encode_varint(credit, buf));
        encode(buf, &Outline::reply(id, method), credit.map_or(0, encoded_len_varint), write_credit);
    }
}
