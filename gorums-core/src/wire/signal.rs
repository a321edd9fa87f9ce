//! The messages of the feature [`credit`](super::FEATURE_CREDIT): flow control for each call, and streams of requests.
//!
//! A signal has the sequence number of its call, and the initiator bit of its *sender*. So it never looks like a reply.

use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::{BACKLOG_CREDIT, Message, Outline, encode};

/// The method of [`Signal::Data`].
pub(crate) const DATA: &str = "gorums.Data";
const DATA_END: &str = "gorums.DataEnd";
const DATA_ABORT: &str = "gorums.DataAbort";
const DATA_BLOCKED: &str = "gorums.DataBlocked";
const DATA_CREDIT: &str = "gorums.DataCredit";
const DATA_STOP: &str = "gorums.DataStop";
const CREDIT: &str = "gorums.Credit";
const BLOCKED: &str = "gorums.Blocked";

/// The credit with which a stream of replies starts. A stream of requests starts with none.
pub(crate) const REPLY_CREDIT: usize = 4 << 20;

/// The credit with which each end starts to send requests, with the feature [`backlog`](super::FEATURE_BACKLOG).
pub(crate) const REQUEST_CREDIT: usize = 4 << 20;

/// The credit that a payload of this length takes. A sender may send while it has any credit left.
pub(crate) const fn cost(len: usize) -> usize {
    len + 128
}

pub(crate) enum Signal {
    /// From the caller: more credit for replies, as a varint.
    Credit(u64),
    /// From the handler: a reply waits for credit.
    Blocked,
    /// From the caller: the next request of an upload.
    Data(Bytes),
    /// From the caller: the upload is complete.
    DataEnd,
    /// From the caller: it has nothing more of this upload. Without an end before, the upload is broken.
    DataAbort,
    /// From the caller: a request waits for credit.
    DataBlocked,
    /// From the handler: more credit for requests, as a varint.
    DataCredit(u64),
    /// From the handler: it reads no more requests.
    DataStop,
    /// From either end, for the whole stream: more credit for the requests of new calls, as a varint.
    BacklogCredit(u64),
}

impl Signal {
    /// `None` for any other message. Credit that cannot be read counts as none.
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
