//! Hides the extra frames that h2 sends on a slow machine.
//!
//! After resetting a stream, h2 ignores frames on that stream for a few seconds of real time, and answers any
//! later frame with another reset. gorums turns that timeout off in a simulation. hyper's server and tonic's
//! client have no such setting, so their hosts filter out the extra resets instead. h2 still does the work of
//! sending the resets, so a run with such a host can, rarely, diverge if it takes longer than that.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::TryFutureExt;
use gorums::testing::sim::{self, Host, Simulation};
use gorums::{BoxedIo, Connector, Server};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

use crate::http2::Http2;
use crate::{MS, SECOND};

/// An `RST_STREAM` frame consists of this prefix, a stream id and an error code (RFC 9113, section 6.4).
const RESET_PREFIX: [u8; 5] = [0, 0, 4, 3, 0];
const RESET_LEN: usize = 13;
const STREAM_CLOSED: [u8; 4] = [0, 0, 0, 5];

/// A connection that drops outgoing `STREAM_CLOSED` resets. It matches them by their bytes, which no payload
/// in these tests contains.
pub struct ResetFilter(pub BoxedIo);

impl ResetFilter {
    pub fn connector(host: &Host) -> impl Connector {
        let host = host.clone();
        move |address: Arc<str>| host.connect(address).map_ok(Self)
    }
}

impl AsyncWrite for ResetFilter {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if bufs.iter().all(|buf| buf.is_empty()) {
            return Poll::Ready(Ok(0));
        }

        // h2 encodes frames into the first buffer. The others hold only a large payload.
        let frames = &bufs[0];
        let payload = &bufs[1..];
        let is_extra = |frame: &[u8]| frame.starts_with(&RESET_PREFIX) && frame.ends_with(&STREAM_CLOSED);
        let Some(start) = frames.windows(RESET_LEN).position(is_extra) else {
            return Pin::new(&mut self.0).poll_write_vectored(cx, bufs);
        };

        // Write the remaining bytes in a single call, exactly as if there had been no reset.
        let kept = [&frames[..start], &frames[start + RESET_LEN..]].concat();
        let written = ready!(self.poll_write_vectored(cx, &[&[IoSlice::new(&kept)], payload].concat()))?;
        Poll::Ready(Ok(if written < start { written } else { written + RESET_LEN }))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl AsyncRead for ResetFilter {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

#[test]
fn server_ignores_late_data_on_a_slow_machine() {
    check_late_data(async |host| host.serve(Server::builder()).await);
}

#[test]
fn mounted_server_ignores_late_data_on_a_slow_machine() {
    check_late_data(async |host| {
        let http2 = Http2 { keepalive: (10 * SECOND, SECOND), go_away: Arc::default() };
        http2.host(&host, Server::builder().mount()?).await
    });
}

fn check_late_data(serve: impl AsyncFn(Host) -> sim::Result + Copy + Send + Sync + 'static) {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // The id of the 51st client stream (client streams have odd ids). By default, h2 remembers only 50 reset
    // streams.
    const LAST_STREAM: u8 = 101;
    const DATA: &[u8] = &[0, 0, 1, 0, 0, 0, 0, 0, LAST_STREAM, b'x'];

    Simulation::new().fixed_seeds(1..2).shrink(false).run(async move |sim| {
        let address = sim.node(1, serve).address();
        sim.client("client", async move |host| {
            let mut connection = host.connect(address.as_str().into()).await?;
            connection.write_all(PREFACE).await?;

            for stream in (1..=LAST_STREAM).step_by(2) {
                // A `HEADERS` frame for `POST /`, which the server rejects.
                let headers = [0, 0, 3, 1, 4, 0, 0, 0, stream, 0x83, 0x86, 0x84];
                let response = exchange(&mut connection, &headers).await?;
                assert!(response.windows(RESET_LEN).any(|frame| frame.starts_with(&RESET_PREFIX)));
            }

            // Let h2's real-time timeout expire without advancing virtual time.
            std::thread::sleep(SECOND + MS);
            assert_eq!(exchange(&mut connection, DATA).await?, b"");
            Ok(())
        })
        .finished()
        .await;
    });
}

/// Sends `request`, and returns everything that arrives within a few round trips.
async fn exchange(connection: &mut BoxedIo, request: &[u8]) -> io::Result<Vec<u8>> {
    connection.write_all(request).await?;
    let mut response = Vec::new();
    timeout(50 * MS, connection.read_to_end(&mut response)).await.expect_err("the connection stays open");
    Ok(response)
}
