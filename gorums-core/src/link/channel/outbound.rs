//! Keeps a stream to a node that this process dials: connects, runs the stream, and starts again.
//!
//! The channel for the order key 0 makes the connection. Those for other keys open their streams over it.

use std::future::{pending, poll_fn};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::error::NodeErrorKind;
use crate::link::channel::driver::{Driver, End};
use crate::link::channel::network::Network;
use crate::link::channel::queue::Queue;
use crate::link::channel::redial::{Redial, Redialling};
use crate::link::channel::{Channel, Connectivity, NEVER};
use crate::link::router::MessageRouter;
use crate::link::serving::Handling;
use crate::parts::Part;
use crate::transport::{
    self, ClientConnection, Connected, Duplex, Opening, PingPolicy, Role, Streams, TransportError,
};

/// Runs until the channel is closed, and its queue has been written or the time for this is over.
pub(crate) async fn run(channel: Arc<Channel>) {
    let mut outbound = Outbound::new(channel.clone());
    tokio::select! {
        biased;
        () = outbound.run() => {}
        () = channel.pool().aborting().cancelled() => {}
    }
    channel.end(outbound.redialling.epoch, None);
    if let Some(handling) = outbound.handling {
        handling.end().await;
    }
}

/// Resolves when the channel is closed and its queue is empty, or the time to empty it is over.
async fn gone(channel: &Channel) {
    channel.closed().await;
    if let Some(end) = channel.drained_by()
        && !channel.with_queue(|queue| queue.is_empty())
    {
        sleep_until(end).await;
    }
}

struct Outbound {
    channel: Arc<Channel>,
    redialling: Redialling,
    ping_policy: PingPolicy,
    /// Attempts to connect so far.
    dials: u64,
    /// Handles the calls that the node makes back to this process.
    handling: Option<Box<dyn Handling>>,
    /// Seeded only if the jitter has to be reproducible.
    rng: Option<fastrand::Rng>,
    /// The state of the connection, if another channel makes it.
    carrier: Option<watch::Receiver<Connectivity>>,
}

impl Outbound {
    fn new(channel: Arc<Channel>) -> Self {
        let options = channel.pool().options();
        let redialling = Redialling::new(options.backoff);
        let carrier = channel.carrier().map(|(_, carrier)| match carrier.upgrade() {
            Some(carrier) => carrier.connectivity(),
            None => watch::Sender::new(Connectivity::Closed).subscribe(),
        });
        // Only the first stream of a connection carries calls back.
        let callbacks = options.callbacks.as_ref().filter(|_| carrier.is_none());
        let handling = callbacks.map(|callbacks| callbacks.handling(channel.clone()));
        let seed = options.jitter_seed.map(|seed| seed.wrapping_add(u64::from(channel.ordinal())));
        let rng = seed.map(fastrand::Rng::with_seed);
        let ping_policy = PingPolicy::default();
        Self { channel, redialling, ping_policy, dials: 0, handling, rng, carrier }
    }

    async fn run(&mut self) {
        let channel = self.channel.clone();
        tokio::select! {
            biased;
            () = poll_fn(|cx| channel.poll_wanted(cx)) => {}
            () = channel.pool().closing().cancelled() => channel.close(),
        }
        loop {
            let end = tokio::select! {
                biased;
                () = gone(&channel) => End::Closed,
                // Boxed, so that its memory is free again when it is done.
                connected = Box::pin(self.connect()) => match connected {
                    Ok((duplex, connected)) => Box::pin(self.stream(duplex, connected)).await,
                    Err(error) => End::Lost(error),
                },
            };
            match end {
                End::Closed => break,
                End::Lost(error) => {
                    let pause = self.lost(error);
                    self.pause(pause).await;
                }
            }
        }
    }

    /// Waits before the next dial, unless there is a reason not to.
    async fn pause(&mut self, pause: Duration) {
        tokio::select! {
            biased;
            () = sleep(pause) => {}
            () = gone(&self.channel) => {}
            () = changed(self.carrier.as_mut()) => {}
            () = poll_fn(|cx| self.channel.poll_peer_seen(cx)) => {
                self.redialling.peer_seen();
                self.channel.with_queue(Queue::go_up);
            }
        }
    }

    /// Opens a stream, and makes the connection for it, unless another channel does that.
    async fn connect(&mut self) -> Result<(Duplex, Option<Connected>), TransportError> {
        self.redialling.dialling(Instant::now());
        let channel = self.channel.clone();
        let options = channel.pool().options();
        let address = channel.address();
        self.dials += 1;
        let opening = |role| Opening {
            address,
            security: &options.security,
            headers: &options.headers,
            opened_by: channel.client_name(self.dials),
            role,
        };
        let limit = options.connect_timeout;
        if let Some((key, carrier)) = channel.carrier() {
            let connectivity = self.carrier.as_mut().ok_or(TransportError::Ended)?;
            // Another channel has a time limit for the connection.
            let mut streams = join(carrier, connectivity).await?;
            let opened = async {
                let duplex = transport::open(&mut streams, opening(Role::Ordered(*key)))?;
                streams.ready().await?;
                Ok::<_, TransportError>(duplex)
            };
            let duplex = timeout(limit, opened).await.map_err(|_| TransportError::NoMoreStreams(limit))??;
            return Ok((duplex, None));
        }
        let dial = async {
            let io = match &options.connector {
                Some(connector) => connector.connect(address.clone()).await?,
                None => transport::connect_tcp(address, &options.transport).await?,
            };
            let mut connected = transport::connect(
                io,
                channel.id(),
                address,
                &options.security,
                &options.transport,
                self.ping_policy.clone(),
            )
            .await?;
            let claim = options.callbacks.as_ref().map(|callbacks| callbacks.claim());
            let duplex = transport::open(&mut connected.streams, opening(Role::Main(claim)))?;
            Ok((duplex, Some(connected)))
        };
        timeout(limit, dial).await.map_err(|_| TransportError::ConnectTimeout(limit))?
    }

    /// Runs a stream to its end.
    async fn stream(&mut self, duplex: Duplex, connected: Option<Connected>) -> End {
        let epoch = self.redialling.connected(Instant::now());
        let (mut connection, mut dispatcher) = (None, None);
        if let Some(connected) = connected {
            self.channel.counters().connected();
            self.channel.set_streams(Some(connected.streams));
            dispatcher = self.handling.as_ref().map(|handling| handling.dispatcher(connected.certificates));
            connection = Some(connected.connection);
        }
        let router = MessageRouter::new(self.channel.clone(), dispatcher);
        let mut driver = Driver::new(Network::new(duplex, self.channel.clone(), epoch), router, epoch);
        let end = if let Some(connection) = &mut connection {
            run_over(&mut driver, connection).await
        } else {
            driver.transport().open();
            driver.run(|_, _| Poll::Pending).await
        };
        // A node that answers pings but refuses the stream is treated like one that is down.
        if driver.transport().is_open() && !matches!(&end, End::Lost(error) if error.is_refusal()) {
            self.redialling.answered(Instant::now(), driver.transport().traffic().received > 0);
        }
        self.channel.set_streams(None);
        if let Some((dispatcher, handling)) = driver.end(&end).zip(self.handling.as_mut()) {
            handling.detach(dispatcher);
        }
        drop(driver);
        // The rest of the connection is for the streams of other order keys.
        if let (End::Closed, Some(mut connection)) = (&end, connection.filter(|_| self.channel.has_orders()))
        {
            let _ = timeout(self.channel.pool().options().drain_timeout, connection.ended()).await;
        }
        end
    }

    /// Decides how to go on after a failure, and gives the pause before the next attempt.
    fn lost(&mut self, error: TransportError) -> Duration {
        if error.is_too_many_pings() {
            self.ping_policy.complained();
        }
        let now = Instant::now();
        let admitted = self.channel.with_queue(|queue| {
            queue.expire(now);
            queue.admit()
        });
        self.channel.made_room(&admitted);
        let lost =
            if self.channel.is_up() { NodeErrorKind::ConnectionLost } else { NodeErrorKind::Unavailable };
        self.channel.counters().failed(lost);
        let jitter = self.rng.as_mut().map_or_else(fastrand::f64, fastrand::Rng::f64);
        let mut redial = self.redialling.failed(now, jitter);
        if let (TransportError::Unconnected(_), Some((_, carrier))) = (&error, self.channel.carrier()) {
            // Another channel dials, and knows how long the node has been down.
            let fail_fast =
                carrier.upgrade().is_none_or(|carrier| carrier.with_queue(|queue| queue.is_down()));
            redial = Redial { after: NEVER, fail_fast };
        }
        let (id, address) = (self.channel.id(), self.channel.address());
        tracing::debug!(node = %id, %address, %error, retry_in = ?redial.after, "no connection");
        self.channel.go_down(error.into_source(), redial.fail_fast);
        redial.after
    }
}

/// Waits until there is a connection over which a stream can be opened.
async fn join(
    carrier: &Weak<Channel>,
    connectivity: &mut watch::Receiver<Connectivity>,
) -> Result<Streams, TransportError> {
    loop {
        let carrier = carrier.upgrade().ok_or(TransportError::Ended)?;
        carrier.want();
        match &*connectivity.borrow_and_update() {
            Connectivity::Down(source) => return Err(TransportError::Unconnected(source.clone())),
            Connectivity::Closed => return Err(TransportError::Ended),
            Connectivity::Waiting | Connectivity::Up | Connectivity::Lagging => {}
        }
        if let Some(streams) = carrier.streams().filter(|_| carrier.is_up()) {
            return Ok(streams);
        }
        drop(carrier);
        changed(Some(connectivity)).await;
    }
}

/// Resolves when the state of the connection changes, if another channel makes it.
async fn changed(carrier: Option<&mut watch::Receiver<Connectivity>>) {
    if let Some(connectivity) = carrier
        && connectivity.changed().await.is_ok()
    {
        return;
    }
    pending::<()>().await;
}

/// Runs a stream, and the connection that it is on, until one of them is over.
async fn run_over(driver: &mut Driver<Network>, connection: &mut ClientConnection) -> End {
    let mut reason = None;
    let watch = |driver: &mut Driver<Network>, cx: &mut Context<'_>| {
        let ended = connection.poll_ended(driver.transport().traffic(), cx);
        if let Some(ping) = connection.ping() {
            driver.channel().counters().pinged(ping);
            driver.transport().open();
        }
        ended.map(|error| {
            // Messages that arrived together with the end are read first.
            let last =
                matches!(error, TransportError::Http2(_) | TransportError::Ended).then(|| driver.poll(cx));
            reason = Some(error);
            if let Some(Part::Ready(end)) = last { end } else { End::Lost(TransportError::Ended) }
        })
    };
    match driver.run(watch).await {
        // Only the connection knows the reason that the server gave.
        End::Lost(error @ (TransportError::Http2(_) | TransportError::Ended)) => {
            let reason = reason.or_else(|| connection.ended().now_or_never());
            End::Lost(reason.filter(|reason| !matches!(reason, TransportError::Ended)).unwrap_or(error))
        }
        end => end,
    }
}
