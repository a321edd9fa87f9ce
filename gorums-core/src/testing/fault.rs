//! Fault injection for the bytes that cross a link.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::OptionFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::TaskTracker;

use crate::util::sync::Mutex;

/// How a faulty link treats bytes, and connection closure, in one direction.
///
/// ```
/// use gorums::testing::{Network, Traffic};
///
/// let slow = Network::new().listen("node1:9000").faults();
/// slow.set_both(Traffic::Limit(100_000)); // bytes per second
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Traffic {
    /// Bytes pass through.
    #[default]
    Forward,
    /// Bytes are buffered and arrive in order once forwarding resumes, as with TCP when a network loses
    /// packets for a while. The link accepts up to 64 MiB from the sender.
    Hold,
    /// Bytes are lost. A byte stream cannot continue after a gap, so a connection that has lost bytes is cut
    /// once forwarding resumes.
    Drop,
    /// Bytes are delayed by this duration. The buffer limit is the same as for [`Hold`](Self::Hold).
    Delay(Duration),
    /// Bytes arrive at this rate in bytes per second (at least 100), as over a slow link. The link buffers up
    /// to 64 KiB.
    Limit(u32),
    /// The link does not read from the sender, so the sender's buffers fill up, as if the peer process were
    /// suspended.
    StopReading,
    /// Bytes are rate-limited and delayed. All connections over the link share its bandwidth. See
    /// [`Faults::set_link`].
    Link {
        /// The one-way delay.
        delay: Duration,
        /// The bandwidth, which is at least 800 bits per second.
        bits_per_second: u64,
    },
}

impl Traffic {
    /// Returns whether switching from `earlier` to `self` raises or removes the bandwidth limit of a
    /// [`Link`](Self::Link).
    fn is_faster_than(self, earlier: Self) -> bool {
        let rate = |traffic| {
            if let Self::Link { bits_per_second, .. } = traffic { bits_per_second } else { u64::MAX }
        };
        rate(self) > rate(earlier)
    }
}

/// The direction of traffic on a link.
///
/// ```
/// use gorums::testing::{Direction, Network, Traffic};
///
/// let deaf = Network::new().listen("node1:9000").faults();
/// deaf.set(Direction::ToServer, Traffic::Drop); // the node gets no requests
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the end that dialled to the end that accepted. [Between](crate::testing::Cluster::between) two
    /// nodes, it is from the first to the second.
    ToServer,
    /// The reverse direction.
    ToClient,
}

/// Controls a link's faults. They can be changed at any time, and clones control the same link.
///
/// ```
/// use gorums::testing::{Direction, Network, Traffic};
///
/// let network = Network::new();
/// let faults = network.listen("node1:9000").faults();
/// faults.set(Direction::ToClient, Traffic::Hold); // requests arrive, replies do not
/// // ..
/// faults.set_both(Traffic::Forward);
/// faults.reset(); // cuts all connections
/// assert_eq!(faults.connections(), 0);
/// ```
#[derive(Clone, Debug, Default)]
pub struct Faults {
    to_server: Arc<HalfLink>,
    to_client: Arc<HalfLink>,
    /// Notified to cut all existing connections.
    reset: Arc<Notify>,
    /// Counts the open connections, each of which holds a token.
    connections: TaskTracker,
}

/// One direction of a link. It signals changes with `Notify` instead of `watch`, because `Notify` wakes
/// waiters in order, which keeps tests deterministic.
#[derive(Debug, Default)]
struct HalfLink {
    traffic: Mutex<Traffic>,
    changed: Notify,
    /// When a [`Traffic::Link`] will have transmitted all the bytes that it has accepted.
    busy_until: Mutex<Option<Instant>>,
    /// When the last of the bytes that it has accepted are due to arrive.
    last_due: Mutex<Option<Instant>>,
    /// The base latency of a link in a simulation. Faults add their delay on top of it.
    latency: Option<Latency>,
}

/// A random delay for each chunk of data, in whole milliseconds.
#[derive(Debug)]
struct Latency {
    millis: RangeInclusive<u64>,
    rng: Mutex<fastrand::Rng>,
    /// The maximum extra delay, which applies to only some chunks.
    jitter: Mutex<Duration>,
}

/// The fraction of chunks that jitter delays. Delaying every chunk would just make the link slow.
const JITTERED_SHARE: f64 = 0.5;

impl HalfLink {
    fn draw_latency(&self) -> Duration {
        let Some(Latency { millis, rng, jitter }) = &self.latency else { return Duration::ZERO };

        let mut rng = rng.lock();
        let jitter = if rng.f64() < JITTERED_SHARE { jitter.lock().as_millis() as u64 } else { 0 };
        let base = rng.u64(millis.clone());
        let extra = rng.fork().u64(0..=jitter);
        Duration::from_millis(base + extra)
    }
}

/// Returns how long it takes to transmit `bytes` at the given bandwidth.
fn transmission_time(bytes: usize, bits_per_second: u64) -> Duration {
    Duration::from_nanos(bytes as u64 * 8_000_000_000 / bits_per_second.max(800))
}

impl Faults {
    /// Creates a link that delays bytes by a random time in the given range, even without faults.
    pub(crate) fn with_latency(latency: &RangeInclusive<Duration>, seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let [to_server, to_client] = [(); 2].map(|()| {
            let millis = latency.start().as_millis() as u64..=latency.end().as_millis() as u64;
            Arc::new(HalfLink {
                latency: Some(Latency { millis, rng: Mutex::new(rng.fork()), jitter: Mutex::default() }),
                ..HalfLink::default()
            })
        });
        Self { to_server, to_client, ..Self::default() }
    }

    /// Restarts the random delays of a link [with latency](Self::with_latency) from `seed`.
    pub(crate) fn reseed(&self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        for latency in [&self.to_server, &self.to_client].into_iter().filter_map(|half| half.latency.as_ref())
        {
            *latency.rng.lock() = rng.fork();
        }
    }

    /// Sets the maximum extra delay for some of the traffic to the server. This affects only links [with
    /// latency](Self::with_latency).
    pub(crate) fn set_jitter(&self, jitter: Duration) {
        if let Some(latency) = &self.to_server.latency {
            *latency.jitter.lock() = jitter;
        }
    }

    /// Returns how long it will be until all bytes that are on their way to the server are due.
    pub(crate) fn time_to_drain(&self) -> Duration {
        let last_due = *self.to_server.last_due.lock();
        last_due.map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now()))
    }

    /// Sets how existing and new connections treat traffic in one direction.
    pub fn set(&self, direction: Direction, traffic: Traffic) {
        let half = match direction {
            Direction::ToServer => &self.to_server,
            Direction::ToClient => &self.to_client,
        };

        let earlier = std::mem::replace(&mut *half.traffic.lock(), traffic);
        if traffic.is_faster_than(earlier) {
            *half.busy_until.lock() = None;
        }
        half.changed.notify_waiters();
    }

    /// Sets how traffic is treated in both directions.
    pub fn set_both(&self, traffic: Traffic) {
        self.set(Direction::ToServer, traffic);
        self.set(Direction::ToClient, traffic);
    }

    /// Sets the link's round-trip time and its bandwidth in each direction. With a paused clock, both use
    /// virtual time.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let network = gorums::testing::Network::new();
    /// network.between("oslo:1", "tokyo:1").set_link(Duration::from_millis(240), 100_000_000);
    /// ```
    pub fn set_link(&self, round_trip: Duration, bits_per_second: u64) {
        self.set_both(Traffic::Link { delay: round_trip / 2, bits_per_second });
    }

    /// Cuts all existing connections. Both ends see a reset, and bytes in flight are lost.
    pub fn reset(&self) {
        self.reset.notify_waiters();
    }

    /// Returns whether traffic in both directions is eventually delivered.
    pub(crate) fn pass(&self) -> bool {
        [&self.to_server, &self.to_client].into_iter().all(|half| match *half.traffic.lock() {
            Traffic::Forward | Traffic::Delay(_) | Traffic::Limit(_) | Traffic::Link { .. } => true,
            Traffic::Hold | Traffic::Drop | Traffic::StopReading => false,
        })
    }

    /// The number of open connections over this link.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Returns the same link with its directions swapped.
    pub(crate) fn reversed(&self) -> Self {
        let Self { to_server, to_client, reset, connections } = self.clone();
        Self { to_server: to_client, to_client: to_server, reset, connections }
    }

    /// Forwards bytes between two streams until both directions are closed, either direction fails, or the
    /// link is cut. On error, the caller must reset both streams.
    pub(crate) async fn carry<A, B>(&self, client: &mut A, server: &mut B) -> io::Result<()>
    where
        A: AsyncRead + AsyncWrite + Unpin + Send,
        B: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let _counted = self.connections.token();
        let reset = self.reset.notified();

        let (from_client, to_client) = tokio::io::split(client);
        let (from_server, to_server) = tokio::io::split(server);
        let upstream = Pump::default().run(&self.to_server, from_client, to_server);
        let downstream = Pump::default().run(&self.to_client, from_server, to_client);

        tokio::select! {
            biased;
            () = reset => Err(io::ErrorKind::ConnectionReset.into()),
            ended = async { tokio::try_join!(upstream, downstream) } => ended.map(drop),
        }
    }
}

/// The maximum number of bytes in flight in one direction.
const MAX_IN_FLIGHT: usize = 64 << 20;
/// The number of bytes that a forwarding link buffers when the receiver or the link itself is slow.
const FORWARDING_BUFFER: usize = 64 << 10;
const READ_SIZE: usize = 16 << 10;
const SECOND: Duration = Duration::from_secs(1);

/// Moves the bytes for one direction of one connection.
#[derive(Default)]
struct Pump {
    /// The chunks that have been read but not yet written, each with its delivery time.
    in_flight: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    /// When the send buffer of a [`Traffic::Link`] will have room again.
    has_room_at: Option<Instant>,
    ended: bool,
    lost: bool,
    /// The setting that was used to schedule the bytes in flight.
    traffic: Traffic,
}

impl Pump {
    async fn run(
        mut self,
        half: &HalfLink,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut buffer = BytesMut::with_capacity(READ_SIZE);
        // When a rate-limited link can write again.
        let mut free_at = Instant::now();

        loop {
            // Subscribe before reading the setting, so that no change is missed.
            let changed = half.changed.notified();
            let traffic = *half.traffic.lock();
            self.apply_traffic(traffic);

            let is_delivering = !matches!(traffic, Traffic::Hold | Traffic::Drop);
            if is_delivering && self.lost {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if is_delivering && self.ended && self.in_flight.is_empty() {
                return to.shutdown().await;
            }

            let capacity = match traffic {
                Traffic::StopReading => 0,
                Traffic::Forward if half.latency.is_some() => MAX_IN_FLIGHT,
                Traffic::Forward | Traffic::Limit(_) => FORWARDING_BUFFER,
                Traffic::Hold | Traffic::Drop | Traffic::Delay(_) | Traffic::Link { .. } => MAX_IN_FLIGHT,
            };
            let full_until =
                self.has_room_at.filter(|at| matches!(traffic, Traffic::Link { .. }) && *at > Instant::now());
            let can_read = !self.ended && self.bytes < capacity && full_until.is_none();

            // Under a rate limit, write at most 10 ms worth of bytes at a time.
            let rate = if let Traffic::Limit(rate) = traffic { Some(rate.max(100)) } else { None };
            let max_write = rate.map_or(usize::MAX, |rate| rate as usize / 100);
            let next = self.in_flight.front().filter(|_| is_delivering);
            let next = next.map(|(due, data)| (free_at.max(*due), &data[..data.len().min(max_write)]));
            // Poll the branches in a fixed order to keep tests deterministic.
            tokio::select! {
                biased;
                () = changed => {}
                written = write(&mut to, next), if next.is_some() => {
                    let written = written?;
                    self.consume(written);
                    if let Some(rate) = rate {
                        free_at = Instant::now() + SECOND * written as u32 / rate;
                    }
                }
                _ = OptionFuture::from(full_until.map(sleep_until)), if full_until.is_some() => {}
                read = from.read_buf(&mut buffer), if can_read => {
                    read?;
                    self.enqueue(half, traffic, buffer.split().freeze());
                    buffer.reserve(READ_SIZE);
                }
            }
        }
    }

    /// Switches to a new setting. If a slow link has become faster, releases its queued bytes, which could
    /// take minutes to send at the old rate.
    fn apply_traffic(&mut self, traffic: Traffic) {
        let earlier = std::mem::replace(&mut self.traffic, traffic);
        if let Traffic::Link { delay, .. } = earlier
            && traffic.is_faster_than(earlier)
        {
            self.has_room_at = None;
            let latest = Instant::now() + delay;
            for (due, _) in &mut self.in_flight {
                *due = latest.min(*due);
            }
        }
    }

    /// Schedules the bytes from one read for delivery. An empty read means that the sender has closed the
    /// connection.
    fn enqueue(&mut self, half: &HalfLink, traffic: Traffic, mut data: Bytes) {
        self.ended = data.is_empty();
        self.lost |= traffic == Traffic::Drop;
        if self.lost {
            return;
        }

        let latency = half.draw_latency();
        let delay = if let Traffic::Delay(delay) = traffic { latency + delay } else { latency };
        self.bytes += data.len();

        if let Traffic::Link { delay, bits_per_second: rate } = traffic {
            let mut busy_until = half.busy_until.lock();
            let now = Instant::now();
            let mut sent = busy_until.map_or(now, |until| until.max(now));
            while !data.is_empty() {
                // Each packet holds at most 10 ms worth of bytes.
                let packet = data.split_to(data.len().min((rate / 800).max(1) as usize));
                sent += transmission_time(packet.len(), rate);
                self.in_flight.push_back((sent + latency + delay, packet));
            }
            *busy_until = Some(sent);

            // Timers have millisecond resolution, so a fast link needs a larger buffer to stay busy.
            let buffered = transmission_time(FORWARDING_BUFFER / 2, rate).max(Duration::from_millis(2));
            self.has_room_at = Some(now + (sent - now).saturating_sub(buffered));
        } else if !data.is_empty() {
            self.in_flight.push_back((Instant::now() + delay, data));
        }

        let mut last_due = half.last_due.lock();
        *last_due = (*last_due).max(self.in_flight.back().map(|(due, _)| *due));
    }

    /// Removes the bytes that have been written from the front of the queue.
    fn consume(&mut self, written: usize) {
        self.bytes -= written;
        if let Some((_, front)) = self.in_flight.front_mut() {
            front.advance(written);
            if front.is_empty() {
                self.in_flight.pop_front();
            }
        }
    }
}

/// Waits until the next chunk is due, and writes as much of it as possible.
async fn write(to: &mut (impl AsyncWrite + Unpin), next: Option<(Instant, &[u8])>) -> io::Result<usize> {
    let Some((due, data)) = next else { return Ok(0) };
    // Skip the sleep if the chunk is already due, because it would be rounded up to a millisecond.
    if due > Instant::now() {
        sleep_until(due).await;
    }
    to.write(data).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// Creates a link, and returns its fault controls, its client and server ends, and the task that forwards
    /// its bytes.
    fn link() -> (Faults, DuplexStream, DuplexStream, tokio::task::JoinHandle<io::Result<()>>) {
        let (client, mut near) = duplex(1 << 10);
        let (mut far, server) = duplex(1 << 10);
        let faults = Faults::default();
        let link = faults.clone();
        (faults, client, server, tokio::spawn(async move { link.carry(&mut near, &mut far).await }))
    }

    async fn receive(server: &mut DuplexStream) -> Option<Vec<u8>> {
        let mut buffer = [0; 16];
        let read = tokio::time::timeout(SECOND, server.read(&mut buffer)).await.ok()?.ok()?;
        Some(buffer[..read].to_vec())
    }

    #[tokio::test(start_paused = true)]
    async fn held_bytes_arrive_in_order_when_forwarding_resumes() {
        let (faults, mut client, mut server, task) = link();

        faults.set(Direction::ToServer, Traffic::Hold);
        client.write_all(b"one").await.unwrap();
        assert_eq!(receive(&mut server).await, None);

        server.write_all(b"back").await.unwrap();
        assert_eq!(receive(&mut client).await.as_deref(), Some(&b"back"[..]), "replies should not be held");

        client.write_all(b"two").await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(faults.connections(), 1);

        faults.set(Direction::ToServer, Traffic::Forward);
        let mut whole = String::new();
        server.read_to_string(&mut whole).await.unwrap();
        assert_eq!(whole, "onetwo");

        drop(server);
        assert!(task.await.unwrap().is_ok());
        assert_eq!(faults.connections(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_reset_when_forwarding_resumes_after_drop() {
        let (faults, mut client, mut server, task) = link();

        faults.set(Direction::ToServer, Traffic::Drop);
        client.write_all(&vec![0; 100_000]).await.unwrap();
        assert_eq!(receive(&mut server).await, None);

        faults.set(Direction::ToServer, Traffic::Forward);
        assert!(task.await.unwrap().is_err());
        assert_eq!(receive(&mut server).await, Some(Vec::new()), "expected EOF without any data");
    }

    #[tokio::test(start_paused = true)]
    async fn delay_does_not_block_sender() {
        let (faults, mut client, mut server, _task) = link();
        faults.set(Direction::ToServer, Traffic::Delay(SECOND));

        let start = Instant::now();
        client.write_all(&vec![7; 500_000]).await.unwrap();
        client.shutdown().await.unwrap();
        assert!(start.elapsed() < SECOND / 10, "{:?}", start.elapsed());

        let mut all = Vec::new();
        server.read_to_end(&mut all).await.unwrap();
        assert_eq!(all.len(), 500_000);
        assert!((SECOND..SECOND * 11 / 10).contains(&start.elapsed()), "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_slows_down_transfer() {
        let (faults, mut client, mut server, _task) = link();
        faults.set(Direction::ToServer, Traffic::Limit(10_000));

        let start = Instant::now();
        client.write_all(&vec![7; 50_000]).await.unwrap();
        client.shutdown().await.unwrap();
        let mut all = Vec::new();
        server.read_to_end(&mut all).await.unwrap();

        assert_eq!(all.len(), 50_000);
        assert!((4 * SECOND..7 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn removing_bandwidth_limit_releases_queued_bytes() {
        let (faults, mut client, mut server, _task) = link();
        faults.set_link(Duration::ZERO, 8_000);
        client.write_all(&vec![7; 20_000]).await.unwrap();

        faults.set_both(Traffic::Forward);
        tokio::time::timeout(SECOND, server.read_exact(&mut vec![0; 20_000])).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn sender_blocks_when_link_stops_reading() {
        let (faults, mut client, _server, _task) = link();
        faults.set_both(Traffic::StopReading);
        tokio::task::yield_now().await;

        let sent = tokio::time::timeout(SECOND, client.write_all(&vec![0; 100_000])).await;
        assert!(sent.is_err(), "the write completed although the link is not reading");
    }
}
