//! What a [socket](super::Socket) has read and has to write, and for whom.
//!
//! All of it is bounded, whatever the peer does. Received data is within the window of its stream. Beyond a frame's worth
//! of unwritten bytes, each stream has at most one frame of data and one of credit waiting, and `h2` one write.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::io::poll_read_buf;

use super::Side;
use super::frame::{CREDIT, DATA, HEAD, HEADERS, Head, PREFACE, SETTING};
use super::parser::{Frame, Parser};
use super::tuning::{FrameSize, WindowSize};
use crate::transport::{BoxedIo, MAX_FRAME, STREAM_WINDOW};

const FRAME: usize = MAX_FRAME as usize;
const WINDOW: usize = STREAM_WINDOW as usize;
/// Up to this length, copying a frame costs less than writing its head and its data from two places.
const SHORT: usize = 4 << 10;
/// The same holds for a frame whose pieces are no longer than this, on average.
const SHORT_PIECE: usize = 1 << 10;
/// Reads in one go, before the lock is released.
const MAX_READS: usize = 4;
/// With this many unread frames of a stream, further ones are copied: each frame keeps all that was read with it.
const MAX_UNREAD: usize = 16;
/// An end that only receives shows this often that it does: the ping of a sender may be stuck behind its data.
const RECEIPTS: Duration = Duration::from_millis(500);

pub(super) struct State {
    pub(super) io: BoxedIo,
    /// To be woken when the lock is released.
    pub(super) woken: SmallVec<[Waker; 2]>,
    side: Side,
    parser: Parser<FRAME>,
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
    /// Boxed, because the map allocates room for eleven values, and most connections have one stream.
    streams: BTreeMap<u32, Box<Stream>>,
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

/// The bytes from and for `h2`.
#[derive(Default)]
struct Http2 {
    received: BytesMut,
    /// Written, and no whole frame yet.
    partial: BytesMut,
    /// Its first frame, which gets the setting, is yet to be written.
    announces: bool,
    /// The value of [`State::written`] at which its frames are written.
    sent_at: u64,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Default)]
struct Stream {
    received: VecDeque<BytesMut>,
    /// How many bytes the peer may send, and how many more it is yet to be told of.
    window: usize,
    released: usize,
    size: WindowSize,
    /// How many bytes this end may send.
    credit: usize,
    /// The values of [`State::written`] at which its data and its credit for the peer are written.
    sent_at: u64,
    granted_at: u64,
    reader: Option<Waker>,
    writer: Option<Waker>,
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
            waker: Waker::noop().clone(),
            output: BytesMut::new(),
            written: 0,
            has_ended: false,
            error: None,
            is_broken: false,
            http2: Http2 { announces: offers, ..Http2::default() },
            streams: BTreeMap::new(),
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
        for _ in 0..MAX_READS {
            if self.has_ended || self.http2.received.len() >= FRAME || self.poll_read(cx).is_pending() {
                return;
            }
        }
        self.woken.push(self.waker.clone());
    }

    /// Takes the byte stream away. Streams can still take what they have received.
    pub(super) fn disconnect(&mut self) -> BoxedIo {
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
        match ready!(poll_read_buf(Pin::new(&mut self.io), cx, self.parser.buffer())) {
            Ok(0) => self.end(None),
            Ok(_) => {
                self.acknowledge();
                if let Err(what) = self.pass_on() {
                    self.end(Some(io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("the peer sent {what}"),
                    )));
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

    #[inline]
    fn pass_to_stream(
        &mut self,
        id: u32,
        add: impl FnOnce(&mut Stream) -> Result<Option<Waker>, &'static str>,
    ) -> Result<(), &'static str> {
        if let Side::Server { max_streams } = self.side
            && id > self.opened
            && id <= self.begun
            && !self.streams.contains_key(&id)
        {
            self.streams.insert(id, Stream::unused().into());
            if self.streams.range(self.opened + 1..).count() > max_streams as usize {
                return Err("data for more streams than it may open");
            }
        }
        // The peer may not know yet that a stream has ended.
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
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
                for (&id, stream) in &mut self.streams {
                    stream.grant(id, &mut self.output, self.written, self.round_trip);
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
        self.streams.retain(|&other, _| other <= self.opened || other >= id);
        self.opened = self.opened.max(id);
        // Otherwise, a peer that does not read could have a frame added for each stream that it opens and resets.
        self.streams.entry(id).or_insert_with(|| Stream::unused().into()).sent_at =
            self.written + self.output.len() as u64;
    }

    pub(super) fn close(&mut self, id: u32) {
        self.streams.remove(&id);
    }

    pub(super) fn poll_receive(&mut self, id: u32, cx: &mut Context<'_>) -> Poll<Bytes> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Pending };
        match stream.received.pop_front() {
            Some(data) => Poll::Ready(data.freeze()),
            None => park(&mut stream.reader, cx),
        }
    }

    pub(super) fn release(&mut self, id: u32, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.released += bytes;
        if stream.grant(id, &mut self.output, self.written, self.round_trip) {
            self.write();
        } else {
            self.has_waiting_stream |= stream.owes_credit();
        }
    }

    /// Frees the buffers that are empty. They grow again with the next frames.
    pub(super) fn trim(&mut self) {
        self.parser.trim();
        if self.output.is_empty() {
            self.output = BytesMut::new();
        }
    }

    pub(super) fn unread(&self, id: u32) -> usize {
        self.streams.get(&id).map_or(0, |stream| stream.received.iter().map(BytesMut::len).sum())
    }

    pub(super) fn receive_window(&self, id: u32) -> Option<usize> {
        self.streams.get(&id).map(|stream| stream.size.bytes())
    }

    pub(super) fn poll_room(&mut self, id: u32, above: usize, cx: &mut Context<'_>) -> Poll<(usize, usize)> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Pending };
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
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let len: usize = pieces.iter().map(|piece| piece.as_ref().len()).sum();
        stream.credit -= len;
        if len >= self.frame.bytes {
            self.frame.sent(Instant::now());
        }
        let head = Head { len, kind: DATA, stream: id }.to_bytes();
        let is_long = len > SHORT.max(SHORT_PIECE * pieces.len());
        if is_long && !self.is_broken && self.output.is_empty() && self.io.is_write_vectored() {
            let frame = std::iter::once(&head[..]).chain(pieces.iter().map(AsRef::as_ref));
            let mut rest = &mut frame.map(IoSlice::new).collect::<SmallVec<[_; 32]>>()[..];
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

/// For `h2`. Unless lean frames are used, it reads and writes the byte stream itself.
impl State {
    pub(super) fn poll_read_http2(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.http2.received.is_empty() {
            match self.parser.is_lean() {
                _ if self.has_ended => return Poll::Ready(self.error.take().map_or(Ok(()), Err)),
                None => {
                    ready!(self.poll_read(cx));
                    if self.is_lean() {
                        // From now on, `poll` reads.
                        self.woken.push(self.waker.clone());
                    }
                }
                Some(false) => return Pin::new(&mut self.io).poll_read(cx, buf),
                Some(true) => return park(&mut self.http2.reader, cx),
            }
        }
        let received = &mut self.http2.received;
        if received.len() >= FRAME {
            self.woken.push(self.waker.clone());
        }
        buf.put_slice(&received.split_to(buf.remaining().min(received.len())));
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_write_http2(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.http2.sent_at > self.written {
            ready!(self.poll_flush_http2(cx))?;
        }
        let Http2 { partial, announces, sent_at, .. } = &mut self.http2;
        if self.parser.is_lean() == Some(false) && !*announces && partial.is_empty() {
            return Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        }
        for buf in bufs {
            partial.extend_from_slice(buf);
        }
        let mut start = if *announces && self.side == Side::Client { PREFACE } else { 0 };
        while let Some(head) = partial.get(start..).and_then(Head::of_whole_frame) {
            let mut frame = partial.split_to(start + HEAD + head.len);
            if mem::take(announces) {
                self.output.extend_from_slice(&frame.split_to(mem::take(&mut start)));
                self.output.extend_from_slice(&Head { len: SETTING.len() + head.len, ..head }.to_bytes());
                self.output.extend_from_slice(&SETTING);
                frame.advance(HEAD);
            }
            self.output.extend_from_slice(&frame);
            if head.kind == HEADERS && head.stream > self.begun {
                self.begun = head.stream;
                self.woken.extend(self.streams.get_mut(&head.stream).and_then(|stream| stream.writer.take()));
            }
            *sent_at = self.written + self.output.len() as u64;
        }
        Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()))
    }

    pub(super) fn poll_flush_http2(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_lean() {
            // Lean frames may come into use while it waits.
            self.http2.writer = None;
            let flushed = self.poll_write(cx);
            return if flushed.is_ready() { flushed } else { park(&mut self.http2.writer, cx) };
        }
        self.write();
        if self.http2.sent_at <= self.written {
            Poll::Ready(Ok(()))
        } else {
            park(&mut self.http2.writer, cx)
        }
    }

    pub(super) fn poll_shutdown_http2(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_flush_http2(cx))?;
        let closed = Pin::new(&mut self.io).poll_shutdown(cx);
        if closed.is_ready() { closed } else { park(&mut self.http2.writer, cx) }
    }
}

impl Stream {
    fn unused() -> Self {
        Self { window: WINDOW, credit: WINDOW, ..Self::default() }
    }

    /// Returns whom to wake.
    fn add_data(&mut self, data: BytesMut) -> Result<Option<Waker>, &'static str> {
        self.window = self.window.checked_sub(data.len()).ok_or("more data than it was allowed to")?;
        match self.received.get_mut(MAX_UNREAD - 1) {
            Some(last) => last.extend_from_slice(&data),
            None => self.received.push_back(data),
        }
        Ok(self.reader.take())
    }

    /// Returns whom to wake.
    fn add_credit(&mut self, bytes: u32) -> Option<Waker> {
        self.credit = self.credit.saturating_add(bytes as usize);
        self.writer.take()
    }

    /// Whether the released bytes are half of what the peer may still send, or a third of a first window.
    fn owes_credit(&self) -> bool {
        self.released > (self.window / 2).min(WINDOW / 3)
    }

    /// Sends the credit that it owes, unless its last credit is still unwritten. True if it did.
    fn grant(&mut self, id: u32, output: &mut BytesMut, written: u64, round_trip: Option<Duration>) -> bool {
        let is_due = self.owes_credit() && self.granted_at <= written;
        if is_due {
            let credit = self.size.credit(
                mem::take(&mut self.released),
                round_trip.unwrap_or_default(),
                Instant::now(),
            );
            put_credit(output, id, credit);
            self.window += credit;
            self.granted_at = written + output.len() as u64;
        }
        is_due
    }
}

fn put_credit(output: &mut BytesMut, stream: u32, bytes: usize) {
    output.extend_from_slice(&Head { len: 4, kind: CREDIT, stream }.to_bytes());
    output.extend_from_slice(&(bytes as u32).to_be_bytes());
}

fn park<T>(waker: &mut Option<Waker>, cx: &Context<'_>) -> Poll<T> {
    waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
    Poll::Pending
}
