//! The only part of a call in flight that knows the type of its replies: it decodes them, and holds them for the caller.

use std::cell::Cell;

use crate::call::intercept::ReplyChain;
use crate::call::reader::{Answer, AnyDecoder};
use crate::codec::MessageError;
use crate::codec::payload::Payload;
use crate::error::NodeError;

pub(super) struct Decoder<Resp> {
    pub(super) decode: fn(Payload) -> Result<Resp, MessageError>,
    pub(super) interceptors: Option<Box<dyn ReplyChain<Resp>>>,
    /// Replies that were decoded before the caller asked for them, because the call has ended.
    pub(super) set_aside: Vec<Option<Resp>>,
}

/// A decoder together with the place of its current reply. A rule takes the reply from there, while the decoder is in use.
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
