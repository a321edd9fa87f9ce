//! A loopback relay that simulates a long-distance link.
//!
//! `gorums::testing` has a similar relay, but using it would enable the `testing` feature in the benchmark.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The time to transmit one byte at 1 Gbit/s. Each direction has this bandwidth.
const TIME_PER_BYTE: Duration = Duration::from_nanos(8);
/// How much data the link accepts before it can transmit it, measured in transmission time. Timers have
/// millisecond resolution, so a smaller buffer would sometimes leave the link idle.
const BUFFERED: Duration = Duration::from_millis(2);
const READ_SIZE: usize = 16 << 10;

/// A link to one node. Its connections share its bandwidth, and are closed when it is dropped.
pub(crate) struct Link {
    pub(crate) address: SocketAddr,
    _relay: JoinSet<()>,
}

impl Link {
    pub(crate) fn start(listener: TcpListener, node: SocketAddr, round_trip: Duration) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let direction = || Direction { delay: round_trip / 2, busy_until: Mutex::new(Instant::now()) };
        let directions = Arc::new([direction(), direction()]);

        let mut relay = JoinSet::new();
        relay.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(connect(client, node, directions.clone()));
            }
        });
        Ok(Self { address, _relay: relay })
    }
}

async fn connect(mut client: TcpStream, node: SocketAddr, directions: Arc<[Direction; 2]>) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;

    let (from_client, to_client) = client.split();
    let (from_node, to_node) = node.split();
    tokio::try_join!(directions[0].carry(from_client, to_node), directions[1].carry(from_node, to_client))?;
    Ok(())
}

struct Direction {
    delay: Duration,
    /// The time at which all accepted bytes will have been transmitted.
    busy_until: Mutex<Instant>,
}

impl Direction {
    async fn carry(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        // Bound the channel to limit memory usage if the receiver hangs. With full-size reads, its capacity
        // is half a second of data at the link's full rate.
        let (sender, mut in_transit) = mpsc::channel::<(Instant, Bytes)>(4 << 10);

        let read = async move {
            let mut buffer = BytesMut::with_capacity(READ_SIZE);
            while from.read_buf(&mut buffer).await? > 0 {
                let sent = self.reserve(buffer.len());
                let _ = sender.send((sent + self.delay, buffer.split().freeze())).await;
                buffer.reserve(READ_SIZE);
                wait_until(sent - BUFFERED).await;
            }
            Ok(())
        };

        let write = async {
            while let Some((due, bytes)) = in_transit.recv().await {
                wait_until(due).await;
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        };

        tokio::try_join!(read, write).map(|_| ())
    }

    /// Reserves transmission time for `bytes` bytes, and returns the time at which their transmission ends.
    fn reserve(&self, bytes: usize) -> Instant {
        let mut busy_until = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        *busy_until = Instant::now().max(*busy_until) + TIME_PER_BYTE * bytes as u32;
        *busy_until
    }
}

/// Sleeps until `time`. Unlike `sleep_until`, does not wait for the next timer tick if `time` has already
/// passed.
async fn wait_until(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}
