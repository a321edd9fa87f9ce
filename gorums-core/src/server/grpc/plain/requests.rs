//! Reads a plain gRPC call's requests from its body, enforcing the server's size limit and the client's peer
//! limits.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use http_body::Body as _;
use sync_wrapper::SyncWrapper;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::body::Body;

use super::compression;
use super::end_check::EndCheck;
use crate::link::flow::handlers::cancelled;
use crate::peer::access::{Charge, MemoryHolder, Permit};
use crate::wire::{self, PREFIX};

/// The buffer is preallocated to a message's announced length, but to no more than this multiple of the bytes
/// received.
const MAX_RESERVE_FACTOR: usize = 8;

/// A request, and whether it arrived compressed.
type Received = (Bytes, bool);

pub(super) struct RequestReader {
    body: SyncWrapper<Body>,
    /// Data that has not been split into messages yet.
    buffer: BytesMut,
    buffer_charge: Option<Charge>,
    algorithm: Option<HeaderValue>,
    max_message_size: usize,
    permit: Arc<Permit>,
    /// Received bytes that have not been counted against the client's rate limit yet.
    unmetered_bytes: usize,
    /// Reading is paused until this time, to enforce the client's rate limit.
    paused_until: Option<Instant>,
    /// Set for an upload, until it has ended.
    pub(super) end_check: Option<EndCheck>,
}

impl RequestReader {
    pub(super) fn new(body: Body, headers: &HeaderMap, max_message_size: usize, permit: Arc<Permit>) -> Self {
        Self {
            body: SyncWrapper::new(body),
            buffer: BytesMut::new(),
            buffer_charge: permit.charge_memory(MemoryHolder::ByStream, 0),
            algorithm: wire::compression(headers).cloned(),
            max_message_size,
            permit,
            unmetered_bytes: 0,
            paused_until: None,
            end_check: None,
        }
    }

    /// Reads a body that must contain exactly one message.
    pub(super) async fn only_message(mut self) -> Result<Received, Status> {
        let wrong_count =
            |count| Status::unimplemented(format!("the method takes one request, but got {count}"));

        // Keep the message in the buffer until the body ends, so that its memory stays charged to the client.
        while self.receive().await? {
            if self.first_message_len()?.is_some_and(|len| self.buffer.len() > len) {
                return Err(wrong_count("more"));
            }
            self.throttle().await;
        }

        match self.take_message()? {
            Some(message) => Ok(message),
            None => self.check_end().and(Err(wrong_count("none"))),
        }
    }

    /// Reads the next message, or returns `None` if the body has ended normally. Cancel safe.
    pub(super) async fn message(&mut self) -> Result<Option<Received>, Status> {
        loop {
            self.throttle().await;
            if let Some(message) = self.take_message()? {
                return Ok(Some(message));
            }
            if !self.receive().await? {
                self.check_no_hidden_reset().await?;
                return self.check_end().map(|()| None);
            }
        }
    }

    /// Fails if the body has ended because its stream was reset. Cancel safe.
    async fn check_no_hidden_reset(&mut self) -> Result<(), Status> {
        let is_certain = self.body.get_mut().is_end_stream();
        let Some(check) = self.end_check.as_mut().filter(|_| !is_certain) else { return Ok(()) };
        let is_open = check.is_call_open().await;
        self.end_check = None;
        if is_open { Ok(()) } else { Err(cancelled()) }
    }

    /// Appends the body's next frame to the buffer. Returns `false` at the end of the body.
    async fn receive(&mut self) -> Result<bool, Status> {
        let frame = poll_fn(|cx| Pin::new(self.body.get_mut()).poll_frame(cx)).await;
        let Some(frame) = frame.transpose().map_err(|_| cancelled())? else { return Ok(false) };
        if let Some(data) = frame.data_ref() {
            if self.buffer.is_empty()
                && let Some(&[_, ref len @ ..]) = data.first_chunk::<PREFIX>()
            {
                let announced = (u32::from_be_bytes(*len) as usize).saturating_add(PREFIX);
                self.buffer.reserve(announced.min(data.len().saturating_mul(MAX_RESERVE_FACTOR)));
            }

            self.buffer.extend_from_slice(data);
            self.charge_buffer();
            if self.permit.is_metered() {
                self.unmetered_bytes += data.len();
            }
        }
        Ok(true)
    }

    /// Waits until the bytes received so far are within the client's rate limit.
    async fn throttle(&mut self) {
        loop {
            if let Some(until) = self.paused_until {
                sleep_until(until).await;
                self.paused_until = None;
            }
            if self.unmetered_bytes == 0 {
                return;
            }

            let (len, wait) = self.permit.reserve_slice(self.unmetered_bytes);
            self.unmetered_bytes -= len;
            self.paused_until = (!wait.is_zero()).then(|| Instant::now() + wait);
        }
    }

    /// Returns the length of the first buffered message, including its prefix, or `None` if the prefix is
    /// incomplete.
    fn first_message_len(&self) -> Result<Option<usize>, Status> {
        let Some(&[flag, ref len @ ..]) = self.buffer.first_chunk::<PREFIX>() else { return Ok(None) };
        let len = u32::from_be_bytes(*len) as usize;
        let limit = self.max_message_size;

        if flag > 1 {
            Err(Status::internal(format!(
                "a request has the invalid compressed flag {flag}; expected 0 or 1"
            )))
        } else if len > limit {
            Err(Status::resource_exhausted(wire::FrameError::TooLong { len, limit }.to_string()))
        } else {
            Ok(Some(len.saturating_add(PREFIX)))
        }
    }

    /// Removes the first message from the buffer, if it is complete.
    fn take_message(&mut self) -> Result<Option<Received>, Status> {
        let Some(len) = self.first_message_len()?.filter(|len| *len <= self.buffer.len()) else {
            return Ok(None);
        };
        let mut message = self.buffer.split_to(len).freeze();
        self.charge_buffer();

        let is_compressed = message[0] == 1;
        message.advance(PREFIX);
        if is_compressed {
            message = compression::decompress(self.algorithm.as_ref(), &message, self.max_message_size)?;
        }
        Ok(Some((message, is_compressed)))
    }

    fn check_end(&self) -> Result<(), Status> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(Status::internal("the body ended in the middle of a request"))
        }
    }

    fn charge_buffer(&mut self) {
        if let Some(charge) = &mut self.buffer_charge {
            charge.set_bytes(self.buffer.len());
        }
    }
}
