//! The ends of simulated connections.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};

/// The bytes that a socket holds in each direction, as the kernel would.
const BUFFER: usize = 128 << 10;
/// Where the ports of outgoing connections start, as on Linux.
const FIRST_PORT: u16 = 32_768;

type Shared = Mutex<Option<DuplexStream>>;

/// The open sockets of one host.
#[derive(Default)]
pub(super) struct Sockets {
    open: Vec<Weak<Shared>>,
    ports_used: u16,
}

impl Sockets {
    /// Returns a new socket, and the end of it that the link reads and writes.
    pub(super) fn open(&mut self) -> (Socket, DuplexStream) {
        let (own, link) = duplex(BUFFER);
        let socket = Arc::new(Mutex::new(Some(own)));
        self.open.retain(|socket| socket.strong_count() > 0);
        self.open.push(Arc::downgrade(&socket));
        (Socket(socket), link)
    }

    /// The port for the next outgoing connection.
    pub(super) fn next_port(&mut self) -> u16 {
        self.ports_used = self.ports_used.wrapping_add(1);
        FIRST_PORT | self.ports_used
    }

    /// Closes all sockets, oldest first. Dropping the tasks would close them too, but in an order that depends on what else
    /// the process has run.
    pub(super) fn close_all(&mut self) {
        for socket in self.open.drain(..).filter_map(|socket| socket.upgrade()) {
            socket.lock().take();
        }
    }
}

/// A host's end of a connection.
pub(super) struct Socket(Arc<Shared>);

impl Socket {
    fn poll<T>(
        &self,
        poll: impl FnOnce(Pin<&mut DuplexStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.0.lock() {
            Some(stream) => poll(Pin::new(stream)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_read(cx, buf))
    }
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
