//! What a [socket](super::Socket) has read and has to write, and for whom.
//!
//! All of it is bounded, whatever the peer does. Received data is within the window of its stream. Beyond a frame's worth
//! of unwritten bytes, each stream has at most one frame of data and one of credit waiting, and `h2` one write.

pub(super) mod http2;

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use smallvec::SmallVec;
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use tokio_util::io::poll_read_buf;

use self::http2::Http2;
use super::Side;
use super::frame::{DATA, Head, PREFACE};
use super::parser::{Frame, Parser};
use super::streams::{Stream, Streams, put_credit};
use super::tuning::FrameSize;
use crate::transport::hop::HopReader;
use crate::transport::{BoxedIo, MAX_FRAME};

const FRAME: usize = MAX_FRAME as usize;
/// Up to this length, copying a frame costs less than writing its head and its data from two places.
const SHORT: usize = 4 << 10;
/// The same holds for a frame whose pieces are no longer than this, on average.
const SHORT_PIECE: usize = 1 << 10;
/// Reads in one go, before the lock is released.
const MAX_READS: usize = 4;
/// An end that only receives shows this often that it does: the ping of a sender may be stuck behind its data.
const RECEIPTS: Duration = Duration::from_millis(500);

pub(super) struct State {
    io: BoxedIo,
    /// To be woken when the lock is released.
    pub(super) woken: SmallVec<[Waker; 2]>,
    side: Side,
    parser: Parser<FRAME>,
    pub(super) hop_reader: HopReader,
    /// What the byte stream wakes while lean frames are used.
    waker: Waker,
    /// Whole frames that the byte stream has not taken yet, and how many bytes it has taken from here.
    output: BytesMut,
    written: u64,
    /// Nothing more is read. `h2` gets the error, if there is one.
    has_ended: bool,
    error: Option<io::Error>,
    /// A write has failed, so nothing more is written. What the peer has sent before it left is still read.
    is_broken: bool,
    http2: Http2,
    pub(super) streams: Streams,
    /// Whether a stream may be waiting for the next write, to send data or credit. If not, writes need not look at the streams.
    has_waiting_stream: bool,
    /// The id of the last stream that was opened. Streams with higher ids have data, but are yet to be accepted.
    opened: u32,
    /// The highest id in the headers that the client has sent. The data of a stream follows its headers.
    begun: u32,
    /// The shortest ping.
    pub(super) round_trip: Option<Duration>,
    frame: FrameSize,
    /// The value of `written` at the last read, and since when reads have found it so.
    silent: (u64, Option<Instant>),
}

/// For the connection.
impl State {
    pub(super) fn new(io: BoxedIo, side: Side, offers: bool) -> Self {
        let preface = if side == Side::Client { 0 } else { PREFACE };
        Self {
            io,
            woken: SmallVec::new(),
            side,
            parser: Parser::new(preface, offers),
            hop_reader: HopReader::new(preface),
            waker: Waker::noop().clone(),
            output: BytesMut::new(),
            written: 0,
            has_ended: false,
            error: None,
            is_broken: false,
            http2: Http2::new(offers),
            streams: Streams::default(),
            has_waiting_stream: false,
            opened: 0,
            begun: 0,
            round_trip: None,
            frame: FrameSize::default(),
            silent: (0, None),
        }
    }

    pub(super) fn is_lean(&self) -> bool {
        self.parser.is_lean() == Some(true)
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        self.waker.clone_from(cx.waker());
        if !self.is_lean() {
            return;
        }
        self.write();
        // The byte stream keeps one waker for writing, and `h2` may have lost its own.
        if let Some(writer) = self.http2.writer.take() {
            self.woken.push(writer);
        }
        self.parser.rewind();
        for _ in 0..MAX_READS {
            if self.has_ended || self.http2.received.len() >= FRAME || self.poll_read(cx).is_pending() {
                return;
            }
        }
        self.woken.push(self.waker.clone());
    }

    /// Takes the byte stream away. Streams can still take what they have received.
    fn disconnect(&mut self) -> BoxedIo {
        self.has_ended = true;
        mem::replace(&mut self.io, Box::new(tokio::io::empty()))
    }

    fn end(&mut self, error: Option<io::Error>) {
        self.has_ended = true;
        self.error = error;
        self.woken.extend(self.http2.reader.take());
    }

    /// Reads once, and passes on what has come.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let buffer = self.parser.buffer();
        match ready!(poll_read_buf(Pin::new(&mut self.io), cx, buffer)) {
            Ok(0) => self.end(None),
            Ok(len) => {
                self.hop_reader.read(&buffer[buffer.len() - len..]);
                self.acknowledge();
                if let Err(what) = self.pass_on() {
                    let what = format!("the peer sent {what}");
                    self.end(Some(io::Error::new(io::ErrorKind::InvalidData, what)));
                }
            }
            Err(error) => self.end(Some(error)),
        }
        Poll::Ready(())
    }

    /// Sends a credit of nothing if this end has read for a while without writing.
    fn acknowledge(&mut self) {
        if self.silent.0 != self.written || !self.output.is_empty() || !self.is_lean() {
            self.silent = (self.written, None);
            return;
        }
        let now = Instant::now();
        if now - *self.silent.1.get_or_insert(now) >= RECEIPTS {
            put_credit(&mut self.output, 0, 0);
            self.write();
        }
    }

    fn pass_on(&mut self) -> Result<(), &'static str> {
        while let Some(frame) = self.parser.next_frame()? {
            match frame {
                Frame::Data { stream, content } => {
                    self.pass_to_stream(stream, |stream| stream.add_data(content))?;
                }
                Frame::Credit { stream, bytes } => {
                    self.pass_to_stream(stream, |stream| Ok(stream.add_credit(bytes)))?;
                }
                Frame::Headers { stream, frame } => {
                    if self.side != Side::Client {
                        self.begun = self.begun.max(stream);
                    }
                    self.pass_to_http2(&frame);
                }
                Frame::Http2(bytes) => self.pass_to_http2(&bytes),
            }
        }
        Ok(())
    }

    fn pass_to_stream(
        &mut self,
        id: u32,
        add: impl FnOnce(&mut Stream) -> Result<Option<Waker>, &'static str>,
    ) -> Result<(), &'static str> {
        if let Side::Server { max_streams } = self.side
            && id > self.opened
            && id <= self.begun
        {
            self.streams.get_or_insert(id);
            if self.streams.count_above(self.opened) > max_streams as usize {
                return Err("data for more streams than it may open");
            }
        }
        // The peer may not know yet that a stream has ended.
        let Some(stream) = self.streams.get_mut(id) else { return Ok(()) };
        if let Some(waker) = add(stream)? {
            self.woken.push(waker);
        }
        self.has_waiting_stream |= stream.owes_credit();
        Ok(())
    }

    #[cold]
    fn pass_to_http2(&mut self, bytes: &[u8]) {
        self.http2.received.extend_from_slice(bytes);
        self.woken.extend(self.http2.reader.take());
    }

    /// Writes what waits, as far as the byte stream takes it.
    fn write(&mut self) {
        let waker = mem::replace(&mut self.waker, Waker::noop().clone());
        self.is_broken = self.is_broken
            || matches!(self.poll_write(&mut Context::from_waker(&waker)), Poll::Ready(Err(_)));
        self.waker = waker;
        if self.is_broken {
            self.written += mem::take(&mut self.output).len() as u64;
            self.woken.extend(self.http2.writer.take());
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let len = ready!(Pin::new(&mut self.io).poll_write(cx, &self.output))?;
            if len == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.advance(len);
            self.written += len as u64;
            if self.output.is_empty() && self.output.try_reclaim(4 * SHORT) {
                // An idle connection does not keep so much memory.
                self.output = BytesMut::new();
            }
            self.woken.extend(self.http2.writer.take());
            if mem::take(&mut self.has_waiting_stream) {
                for stream in self.streams.iter_mut() {
                    stream.grant(&mut self.output, self.written, self.round_trip);
                    self.has_waiting_stream |= stream.owes_credit();
                    self.woken.extend(stream.writer.take());
                }
            }
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }
}

/// For the node streams.
impl State {
    pub(super) fn open(&mut self, id: u32) {
        // Streams are accepted in order, so `h2` has refused those in between.
        self.streams.remove_between(self.opened, id);
        self.opened = self.opened.max(id);
        // Otherwise, a peer that does not read could have a frame added for each stream that it opens and resets.
        self.streams.get_or_insert(id).sent_at = self.written + self.output.len() as u64;
    }

    pub(super) fn poll_receive(&mut self, id: u32, cx: &mut Context<'_>) -> Poll<Bytes> {
        let Some(stream) = self.streams.get_mut(id) else { return Poll::Pending };
        match stream.received.pop_front() {
            Some(data) => Poll::Ready(data.freeze()),
            None => park(&mut stream.reader, cx),
        }
    }

    pub(super) fn release(&mut self, id: u32, bytes: usize) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        stream.released += bytes;
        if stream.grant(&mut self.output, self.written, self.round_trip) {
            self.write();
        } else {
            self.has_waiting_stream |= stream.owes_credit();
        }
    }

    /// Frees the buffers that are empty. They grow again with the next frames.
    pub(super) fn trim(&mut self) {
        self.parser.trim();
        self.streams.trim();
        if self.output.is_empty() {
            self.output = BytesMut::new();
        }
    }

    pub(super) fn poll_room(&mut self, id: u32, above: usize, cx: &mut Context<'_>) -> Poll<(usize, usize)> {
        let Some(stream) = self.streams.get_mut(id) else { return Poll::Pending };
        let has_turn = self.output.len() < self.frame.bytes || stream.sent_at <= self.written;
        let is_open = id <= self.begun && !self.has_ended && !self.is_broken;
        if is_open && has_turn && stream.credit > above {
            Poll::Ready((stream.credit, self.frame.bytes))
        } else {
            self.has_waiting_stream = true;
            park(&mut stream.writer, cx)
        }
    }

    /// Of a long frame, only what the byte stream does not take at once is copied.
    pub(super) fn send(&mut self, id: u32, pieces: &[impl AsRef<[u8]>]) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        let len: usize = pieces.iter().map(|piece| piece.as_ref().len()).sum();
        stream.credit -= len;
        if len >= self.frame.bytes {
            self.frame.sent(Instant::now());
        }
        let head = Head { len, kind: DATA, stream: id }.to_bytes();
        let is_long = len > SHORT.max(SHORT_PIECE * pieces.len());
        if is_long && !self.is_broken && self.output.is_empty() && self.io.is_write_vectored() {
            let mut frame = SmallVec::<[_; 32]>::with_capacity(1 + pieces.len());
            frame.push(IoSlice::new(&head));
            for piece in pieces {
                frame.push(IoSlice::new(piece.as_ref()));
            }
            let mut rest = &mut frame[..];
            // TLS takes only a few records at a time.
            while !rest.is_empty() && !self.is_broken {
                match Pin::new(&mut self.io).poll_write_vectored(&mut Context::from_waker(&self.waker), rest)
                {
                    Poll::Ready(Ok(0) | Err(_)) => self.is_broken = true,
                    Poll::Ready(Ok(taken)) => IoSlice::advance_slices(&mut rest, taken),
                    Poll::Pending => break,
                }
            }
            for piece in rest {
                self.output.extend_from_slice(piece);
            }
        } else {
            self.output.extend_from_slice(&head);
            for piece in pieces {
                self.output.extend_from_slice(piece.as_ref());
            }
        }
        if !self.output.is_empty() {
            stream.sent_at = self.written + self.output.len() as u64;
        }
        self.write();
    }
}

fn park<T>(waker: &mut Option<Waker>, cx: &Context<'_>) -> Poll<T> {
    waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
    Poll::Pending
}
