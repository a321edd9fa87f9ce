//! The endpoints of simulated connections.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use fastrand::Rng;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::runtime::Handle;

use super::task::maybe_yield;

/// The size of a socket's buffer in each direction, modeled on the kernel's.
const BUFFER: usize = 128 << 10;
/// The first ephemeral port for outgoing connections, as on Linux.
const FIRST_PORT: u16 = 32_768;

type Shared = Mutex<Option<DuplexStream>>;

/// The open sockets of one host.
#[derive(Default)]
pub(super) struct Sockets {
    open: Vec<Weak<Shared>>,
    /// The state of each socket's [`LinkEnd`], which may outlive the socket.
    ends: Vec<Weak<Mutex<EndState>>>,
    ports_used: u16,
    /// If set, this generator decides whether each read first yields to other tasks.
    shuffle: Arc<Mutex<Option<Rng>>>,
    pub(super) is_unpowered: bool,
}

impl Sockets {
    /// Returns a new socket, and the matching end that the link reads from and writes to.
    pub(super) fn open(&mut self) -> (Socket, LinkEnd) {
        let (own, link) = duplex(BUFFER);
        let stream = Arc::new(Mutex::new(Some(own)));
        let state = Arc::default();

        self.open.retain(|socket| socket.strong_count() > 0);
        self.open.push(Arc::downgrade(&stream));
        self.ends.retain(|end| end.strong_count() > 0);
        self.ends.push(Arc::downgrade(&state));

        let socket = Socket { stream, shuffle: self.shuffle.clone(), is_waiting: false };
        (socket, LinkEnd { stream: link, state })
    }

    pub(super) fn shuffle_reads(&self, rng: Option<Rng>) {
        *self.shuffle.lock() = rng;
    }

    /// Silences all connections, so that peers do not notice when the sockets close.
    pub(super) fn power_off(&mut self) {
        self.is_unpowered = true;
        self.change_phase(|_| true, Phase::Unpowered);
    }

    pub(super) fn power_on(&mut self) {
        self.is_unpowered = false;
        self.change_phase(|end| end.phase == Phase::Unpowered, Phase::Orphaned);
    }

    /// Resets the connections left over from before a power loss, as a keepalive would. Otherwise, each of
    /// them would fail one call at some arbitrary later time.
    ///
    /// With `only_idle`, a peer that is waiting for a response must detect the loss by itself.
    pub(super) fn reset_orphans(&self, only_idle: bool) {
        self.change_phase(
            |end| end.phase == Phase::Orphaned && !(only_idle && end.peer_sent_last),
            Phase::Reset,
        );
    }

    fn change_phase(&self, applies: impl Fn(&EndState) -> bool, phase: Phase) {
        for end in self.ends.iter().filter_map(Weak::upgrade) {
            let mut end = end.lock();
            if applies(&end) {
                end.phase = phase;
                end.link_task.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    /// Returns the port for the next outgoing connection.
    pub(super) fn next_port(&mut self) -> u16 {
        self.ports_used = self.ports_used.wrapping_add(1);
        FIRST_PORT | self.ports_used
    }

    /// Closes all sockets, oldest first. Dropping the tasks would also close them, but in an order that
    /// depends on what else the process has run.
    pub(super) fn close_all(&mut self) {
        for socket in self.open.drain(..).filter_map(|socket| socket.upgrade()) {
            socket.lock().take();
        }
    }
}

/// A host's end of a connection.
pub(super) struct Socket {
    stream: Arc<Shared>,
    shuffle: Arc<Mutex<Option<Rng>>>,
    /// Whether the last read returned `Pending`.
    is_waiting: bool,
}

impl Socket {
    fn poll<T>(
        &self,
        poll: impl FnOnce(Pin<&mut DuplexStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.stream.lock() {
            Some(stream) => poll(Pin::new(stream)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_waiting
            && let Some(rng) = &mut *self.shuffle.lock()
            && has_network_woken_others()
        {
            ready!(maybe_yield(rng, cx));
        }

        let read = self.poll(|stream| stream.poll_read(cx, buf));
        self.is_waiting = read.is_pending();
        read
    }
}

/// Returns whether any tasks woken by another runtime are waiting to run. If not, yielding would only waste
/// time.
fn has_network_woken_others() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.metrics().global_queue_depth() > 0)
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(cx))
    }
}

/// The side of a socket that faces the link. It behaves like the host's kernel.
pub(super) struct LinkEnd {
    stream: DuplexStream,
    state: Arc<Mutex<EndState>>,
}

#[derive(Default)]
struct EndState {
    phase: Phase,
    peer_sent_last: bool,
    /// The waker of the task that carries both directions, set while that task waits for the phase to change.
    link_task: Option<Waker>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Normal,
    /// The host has no power, so the peer gets no response at all.
    Unpowered,
    /// The host has restarted and does not recognize the connection. It responds to the peer's next bytes
    /// with a reset.
    Orphaned,
    Reset,
}

impl EndState {
    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.link_task = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl AsyncRead for LinkEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;

        let mut state = self.state.lock();
        let has_ended = buf.filled().len() == before;
        match state.phase {
            Phase::Unpowered | Phase::Orphaned if has_ended => state.wait(cx),
            Phase::Reset => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Phase::Normal | Phase::Unpowered | Phase::Orphaned => {
                state.peer_sent_last = false;
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl LinkEnd {
    /// Waits until the host can accept data from the peer.
    fn poll_powered(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        state.peer_sent_last = true;
        match state.phase {
            Phase::Normal => Poll::Ready(Ok(())),
            Phase::Unpowered => state.wait(cx),
            Phase::Orphaned | Phase::Reset => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }
}

impl AsyncWrite for LinkEnd {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_powered(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_powered(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
