//! Decodes a call's replies and holds them for the caller. This is the only part of an in-flight call that
//! knows the reply type.

use std::cell::Cell;

use crate::call::intercept::ReplyChain;
use crate::call::reader::{Answer, AnyDecoder};
use crate::codec::MessageError;
use crate::codec::payload::Payload;
use crate::error::NodeError;
use crate::method::reply_order::ReplyOrder;

pub(super) struct Decoder<Resp> {
    pub(super) decode: fn(Payload) -> Result<Resp, MessageError>,
    pub(super) order: ReplyOrder<Resp>,
    pub(super) interceptors: Option<Box<dyn ReplyChain<Resp>>>,
    /// Replies that were decoded before the caller asked for them, for example because the call ended.
    pub(super) set_aside: Vec<Option<Resp>>,
}

/// A decoder and the cell that holds its current reply. The cell is separate so that a rule can take the
/// reply while the decoder is borrowed.
pub(super) struct Decoding<'a, Resp>(pub(super) &'a mut Decoder<Resp>, pub(super) &'a Cell<Option<Resp>>);

impl<Resp> AnyDecoder for Decoding<'_, Resp> {
    fn decode(&mut self, payload: Payload) -> Result<(), MessageError> {
        match (self.0.decode)(payload) {
            Ok(reply) => {
                self.1.set(Some(reply));
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn intercept(&mut self, answer: Answer<'_>) -> Option<Result<(), NodeError>> {
        match &mut self.0.interceptors {
            Some(chain) => chain.receive(answer, self.1),
            None => Some(answer.result),
        }
    }

    fn set_aside(&mut self) -> usize {
        self.0.set_aside.push(self.1.replace(None));
        self.0.set_aside.len() - 1
    }

    fn take_back(&mut self, number: usize) {
        self.1.set(self.0.set_aside[number].take());
    }
}
