//! Emulates how grpc-go treats clients that ping too often: its `keepalive.EnforcementPolicy`, and the
//! sequence in which it closes their connections.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::Io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex, sink, split};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use crate::common::spawn;

/// The default `MinTime`, which is the minimum interval between pings.
pub(crate) const MIN_TIME: Duration = Duration::from_mins(5);
/// The minimum interval if the client has no stream, since `PermitWithoutStream` is off by default.
const MIN_TIME_WITHOUT_STREAM: Duration = Duration::from_hours(2);
/// The value of `maxPingStrikes` in grpc-go.
const MAX_STRIKES: u32 = 2;
/// How long the server keeps reading after it sends GOAWAY.
const LINGER: Duration = Duration::from_secs(1);

const PREFACE: usize = 24;
const HEAD: usize = 9;
/// HTTP/2 frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PING: u8 = 6;
/// The flag that marks a ping acknowledgement.
const ACK: u8 = 1;
/// A GOAWAY frame for the client's first stream, with the `ENHANCE_YOUR_CALM` error code.
const TOO_MANY_PINGS: &[u8] = b"\0\0\x16\x07\0\0\0\0\0\0\0\0\x01\0\0\0\x0btoo_many_pings";

/// The server's ping accounting for one connection.
#[derive(Debug)]
struct Pings {
    min_time: Duration,
    last: Option<Instant>,
    strikes: u32,
    has_stream: bool,
    /// Whether the server has sent headers or data since the last ping.
    forgiven: bool,
}

impl Pings {
    /// Records a frame from the client. Returns `true` if it is a ping that exceeds the limit.
    fn received(&mut self, head: &[u8]) -> bool {
        let kind = head[3];
        let flags = head[4];
        self.has_stream |= kind == HEADERS;
        if kind != PING || flags & ACK != 0 {
            return false;
        }

        let now = Instant::now();
        let last = self.last.replace(now);
        if std::mem::take(&mut self.forgiven) {
            self.strikes = 0;
            return false;
        }

        let min_time = if self.has_stream { self.min_time } else { MIN_TIME_WITHOUT_STREAM };
        if last.is_some_and(|last| last + min_time > now) {
            self.strikes += 1;
        }
        self.strikes > MAX_STRIKES
    }

    fn sent(&mut self, head: &[u8]) {
        self.forgiven |= matches!(head[3], DATA | HEADERS);
    }
}

/// Wraps a client connection in grpc-go's ping enforcement, and returns the byte stream for the server's
/// HTTP/2 layer. Once `hangs` is notified, it stops forwarding but keeps the connection open.
pub(crate) fn enforce(client: impl Io, min_time: Duration, hangs: Arc<Notify>) -> DuplexStream {
    let (far, near) = duplex(64 << 10);
    spawn(async move {
        let mut both = (client, near);
        tokio::select! {
            biased;
            () = hangs.notified() => std::future::pending().await,
            // Both streams are closed when forwarding ends, whatever the outcome.
            _ = carry(&mut both.0, &mut both.1, min_time) => {}
        }
    });
    far
}

async fn carry(client: &mut impl Io, server: &mut DuplexStream, min_time: Duration) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    let pings = Pings { min_time, last: None, strikes: 0, has_stream: false, forgiven: false };
    let pings = Mutex::new(pings);
    let (one_too_many, mut too_many) = mpsc::channel(1);

    let requests = async {
        let mut preface = [0; PREFACE];
        from_client.read_exact(&mut preface).await?;
        to_server.write_all(&preface).await?;
        while let Some(frame) = next_frame(&mut from_client).await? {
            if pings.lock().unwrap().received(&frame) {
                let _ = one_too_many.send(frame).await;
                // Keep reading, but discard everything.
                copy(&mut from_client, &mut sink()).await?;
                return Ok(());
            }
            to_server.write_all(&frame).await?;
        }
        to_server.shutdown().await
    };

    let replies = async {
        loop {
            let frame = tokio::select! {
                biased;
                Some(mut ping) = too_many.recv() => {
                    ping[4] |= ACK;
                    to_client.write_all(&ping).await?;
                    to_client.write_all(TOO_MANY_PINGS).await?;
                    sleep(LINGER).await;
                    None
                }
                frame = next_frame(&mut from_server) => frame?,
            };
            let Some(frame) = frame else { return to_client.shutdown().await };
            to_client.write_all(&frame).await?;
            pings.lock().unwrap().sent(&frame);
        }
    };

    let (requests, replies) = tokio::join!(requests, replies);
    requests.and(replies)
}

/// Reads the next HTTP/2 frame, including its header. Returns `None` at the end of the stream.
async fn next_frame(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    let mut frame = vec![0; HEAD];
    match io.read_exact(&mut frame).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    };

    let len = usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2]);
    frame.resize(HEAD + len, 0);
    io.read_exact(&mut frame[HEAD..]).await?;
    Ok(Some(frame))
}
