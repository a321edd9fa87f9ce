//! Maintains a stream for each channel to a node that this process dials. Each channel's task opens a stream,
//! runs it until it ends, and then reconnects.

mod accept;
pub(crate) mod claims;
mod connection;
mod open;
pub(crate) mod redial;
mod renewal;
mod slots;
mod stream;

use std::future::{pending, poll_fn, ready};
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::accept::Verdict;
use self::connection::MainConnection;
use self::open::{DialledNode, Opener};
use self::renewal::{Failure, RenewalDial, RenewalState, Requests};
use self::stream::DialledStream;
use crate::error::{NodeErrorKind, Source, StreamStatus};
use crate::link::channel::{Channel, NEVER};
use crate::link::dial::claims::Listing;
use crate::link::dial::redial::{Redial, RedialState};
use crate::link::pool::MetadataSnapshot;
use crate::link::queue::Queue;
use crate::link::router::serving::Callbacks;
use crate::link::stream::driver::End;
use crate::peer::identity::Token;
use crate::transport::{Connector, Traffic, TransportError};
use crate::util::sync::{Mutex, watch};
use crate::util::task::{self, Task, boxed};

/// The delay between dials while calls need the node. Including jitter, it is just under a second, so a
/// restarted node is reconnected before a rolling restart stops the next one.
const PAUSE_ON_DEMAND: Duration = Duration::from_millis(850);
const JITTER_ON_DEMAND: Duration = Duration::from_millis(100);

/// The user-provided settings for the nodes that a configuration dials.
#[derive(Clone, Default)]
pub(crate) struct DialSettings {
    /// The connector that opens connections, or `None` to use TCP.
    pub(crate) connector: Option<Arc<dyn Connector>>,
    /// The services that nodes may call back in this process.
    pub(crate) callbacks: Option<Arc<dyn Callbacks>>,
}

/// Creates the task that serves a channel.
pub(crate) type ChannelTaskFactory = Arc<MakeChannelTask>;
pub(super) type MakeChannelTask = dyn Fn(Arc<Channel>) -> BoxFuture<'static, ()> + Send + Sync;

/// Returns a factory for the tasks that serve the channels to a node. Each task runs until its channel is
/// closed and drained.
pub(crate) fn channel_task_factory(listing: Arc<Listing>, settings: DialSettings) -> ChannelTaskFactory {
    let main_connection = watch::Sender::new(MainConnection::Dialling);
    let node = Arc::new(DialledNode {
        listing,
        main_channel_token: Token::random(),
        main_connection,
        settings,
        secondary_channels: Mutex::default(),
    });

    Arc::new(move |channel| {
        let keep_main_open = (!channel.is_main()).then(|| node.listing.main_channel.keep_open());
        let mut dialler = Dialler::new(channel, node.clone());
        Box::pin(async move {
            dialler.run().await;
            drop((dialler, keep_main_open));
        })
    })
}

struct Dialler {
    channel: Arc<Channel>,
    opener: Opener,
    redial_state: RedialState,
    renewal_state: RenewalState,
    /// Whether demand from calls cut short the most recent back-off delay in this outage.
    has_dialled_on_demand: bool,
    /// A seeded generator for reproducible back-off jitter, or `None` to use the thread-local generator.
    jitter_rng: Option<fastrand::Rng>,
    /// The tasks that keep retired streams and old connections running until their remaining calls end.
    drain_tasks: TaskTracker,
    /// Keeps the previous, retired stream open until the attempt to open its successor has ended.
    keep_retired_stream_open: Option<DropGuard>,
}

impl Dialler {
    fn new(channel: Arc<Channel>, node: Arc<DialledNode>) -> Self {
        let options = channel.pool().options();
        let seed = options.jitter_seed.map(|seed| seed.wrapping_add(u64::from(channel.ordinal().0)));
        Self {
            opener: Opener::new(channel.clone(), node),
            redial_state: RedialState::new(options.backoff.unwrap_or_default()),
            renewal_state: RenewalState::default(),
            has_dialled_on_demand: false,
            jitter_rng: seed.map(fastrand::Rng::with_seed),
            drain_tasks: TaskTracker::new(),
            keep_retired_stream_open: None,
            channel,
        }
    }

    async fn run(&mut self) {
        let channel = self.channel.clone();
        {
            let dialling: Pin<&mut (dyn Future<Output = ()> + Send)> = pin!(self.dial_and_serve_repeatedly());
            channel.pool().abort_signal.run_until_raised(dialling).await;
        }

        channel.close_and_fail_queued(None);
        self.publish_main_connection(MainConnection::Dialling);

        self.drain_tasks.close();
        self.drain_tasks.wait().await;
        if let Some(handling) = &self.opener.callback_handling {
            handling.end().await;
        }
    }

    async fn dial_and_serve_repeatedly(&mut self) {
        let channel = self.channel.clone();
        tokio::select! {
            biased;
            () = poll_fn(|cx| channel.poll_connection_needed(cx)) => {}
            () = channel.pool().closing().cancelled() => channel.close(),
        }

        loop {
            channel.mark_connecting();
            self.redial_state.record_dial_start(Instant::now());
            let postponed_for = self.apply_renewal_decision();

            let opened = tokio::select! {
                biased;
                () = channel.drained() => return,
                Some(pause) = ready(postponed_for) => {
                    self.wait_before_redial(pause, 0.0).await;
                    continue;
                }
                // Box the large `open` future, so that its memory is freed once the stream is open.
                opened = boxed(self.opener.open()) => opened,
            };
            self.keep_retired_stream_open = None;

            let ended = match opened {
                Ok(stream) => boxed(self.serve(stream)).await,
                Err(error) => Err(error),
            };

            let jitter = self.draw_jitter();
            let pause = match ended {
                Ok(()) => self.redial_state.record_retirement(Instant::now(), jitter),
                Err(error) => self.handle_failure(error, jitter),
            };
            self.wait_before_redial(pause, jitter).await;
        }
    }

    /// Runs a stream until it is retired, closed or broken.
    async fn serve(&mut self, mut stream: Box<DialledStream>) -> Result<(), TransportError> {
        let node = self.channel.id();
        let key = self.channel.order_key();
        let epoch = stream.driver.epoch().0;
        tracing::debug!(%node, key, epoch, "stream accepted");

        self.has_dialled_on_demand = false;
        self.channel.clear_refused_metadata();
        self.redial_state.record_connected(Instant::now());

        let mut served = stream.serve().await;
        self.publish_main_connection(MainConnection::Dialling);
        if served.is_ok() {
            tracing::debug!(%node, key, epoch, "retiring stream");
            stream.connection_state.retire_signal.cancel();
            served = boxed(stream.retire()).await;
            // Keep the error if the main stream was short-lived, so that the back-off still applies to a
            // server that retires every connection immediately. Other order keys need no such check, because
            // they wait for the main channel's connection.
            if !self.channel.is_main() || self.redial_state.is_stream_stable(Instant::now()) {
                served = served.map_err(|end| stream.ignore_status_after_close(end));
            }
        }

        let network = stream.driver.transport();
        let error = match &served {
            // An older Go server sends an error status once this side has finished sending. It is not a rejection.
            Err(End::Lost(TransportError::Status(_))) if network.has_output_ended() => None,
            Err(End::Lost(error)) => Some(error),
            Ok(()) | Err(End::Closed) => None,
        };
        self.record_health(network.traffic(), error);

        let drain_timeout = self.channel.pool().options().drain_timeout.total;
        let Err(end) = served else {
            // The stream has retired. Let it drain in the background while the next one opens.
            let next_stream_attempted = CancellationToken::new();
            self.keep_retired_stream_open = Some(next_stream_attempted.clone().drop_guard());
            self.opener.mark_current_stream_draining();
            self.spawn_drain_task(Box::pin(async move {
                let end = stream.drain(next_stream_attempted).await;
                if let Some(connection) = stream.end(&end) {
                    connection.drain_secondary_streams(drain_timeout).await;
                }
            }));
            return Ok(());
        };

        if let (End::Lost(error), Some(sent)) = (&end, &self.opener.sent_metadata) {
            sent.record_failure(error);
        }
        if let Some(connection) = stream.end(&end) {
            self.spawn_drain_task(Box::pin(connection.drain_secondary_streams(drain_timeout)));
        }
        if let End::Lost(error) = end { Err(error) } else { Ok(()) }
    }

    /// Records what a stream has shown about the node, once it has retired, closed, or broken with `error`.
    fn record_health(&mut self, traffic: Traffic, error: Option<&TransportError>) {
        if traffic.has_spoken_gorums && !matches!(error, Some(TransportError::WrongServer(_))) {
            self.opener.tcp_dialler.confirm();
        }

        if self.opener.silence.judge(traffic, error) == Verdict::MayBeNode {
            self.redial_state.record_answer(Instant::now(), traffic.has_served());
            self.renewal_state.record_accepted();
        }
    }

    fn spawn_drain_task(&self, draining: Task) {
        let draining = self.channel.pool().abort_signal.token().clone().run_until_cancelled_owned(draining);
        task::spawn(Box::pin(self.drain_tasks.track_future(async { _ = draining.await })));
    }

    /// Publishes the shared connection's state to the node's other channels. Does nothing unless this is the
    /// main channel.
    fn publish_main_connection(&self, state: MainConnection) {
        if self.channel.is_main() {
            self.opener.node.main_connection.send_replace(state);
        }
    }

    /// Waits before the next dial. The wait ends early if the channel drains, calls need the node, a redial
    /// is requested, rejected metadata is renewed, or the main channel's connection changes.
    async fn wait_before_redial(&mut self, pause: Duration, jitter: f64) {
        let pause_on_demand = PAUSE_ON_DEMAND + JITTER_ON_DEMAND.mul_f64(jitter);
        // After an on-demand dial, wait at least as long as the on-demand pause. Otherwise, back-off dials
        // would be made on top of the on-demand dials.
        let pause =
            if mem::take(&mut self.has_dialled_on_demand) { pause.max(pause_on_demand) } else { pause };

        let min_pause = sleep(pause_on_demand);
        let demanded = async {
            self.channel.demanded().await;
            if pause == NEVER {
                // This channel cannot dial until the main channel has a connection. `demanded` has already
                // forwarded the demand to the main channel, so just keep waiting.
                pending::<()>().await;
            }
            min_pause.await;
            self.has_dialled_on_demand = true;
        };

        let main_connection = &mut self.opener.main_connection;
        let should_reset_backoff = tokio::select! {
            biased;
            () = self.channel.metadata_renewed() => {
                self.renewal_state.record_renewal();
                true
            }
            () = poll_fn(|cx| self.channel.poll_redial_requested(cx)) => true,
            () = demanded, if self.channel.pool().options().backoff.is_none() => false,
            () = sleep(pause) => false,
            () = self.channel.drained() => false,
            _ = main_connection.changed(), if !self.channel.is_main() => !matches!(*main_connection.borrow(), MainConnection::Down { .. }),
        };

        if should_reset_backoff {
            // Reopen the queue before clearing the rejected metadata, because callers only reopen the queue
            // themselves while that metadata is set.
            self.channel.resume_accepting();
            // A renewal and a redial request may both be pending, and one dial satisfies both.
            self.channel.clear_refused_metadata();
            self.channel.take_redial_request();
            self.redial_state.reset_backoff();
            self.publish_main_connection(MainConnection::Dialling);
        }
    }

    /// Decides whether a dial triggered by a renewal may start, and whether requests fail in the meantime.
    /// Returns the delay if the dial is postponed.
    fn apply_renewal_decision(&mut self) -> Option<Duration> {
        let refused = self.renewal_state.take_renewal()?;
        let source = self.channel.disconnect_cause()?;

        // If the decision below fails requests, record the latest metadata as rejected. That way, only a
        // further change to the metadata counts as a renewal.
        let metadata = &self.channel.pool().options().headers;
        let source = StreamStatus::mark_outdated(source, refused.is_renewed(metadata));
        let latest = MetadataSnapshot::new(&metadata.borrow());

        let now = Instant::now();
        match self.renewal_state.decide_dial(TransportError::is_unavailable(&source), now) {
            RenewalDial::Start => None,
            RenewalDial::StartAndFailFast => {
                self.mark_down(source, true, Some(latest));
                None
            }
            RenewalDial::Postpone(postponement) => {
                let jitter = self.draw_jitter();
                let redial = postponement.redial(self.redial_state.record_failure(now, jitter));
                self.mark_down(source, redial.fail_fast, Some(latest));
                self.has_dialled_on_demand = false;
                Some(redial.delay)
            }
        }
    }

    /// Marks the channel as down after a failed dial or a broken stream. Returns the delay before the next
    /// attempt.
    fn handle_failure(&mut self, error: TransportError, jitter: f64) -> Duration {
        self.opener.tcp_dialler.record_failure();
        if error.is_too_many_pings() {
            self.opener.ping_policy.back_off();
        }

        let channel = &self.channel;
        let now = Instant::now();
        channel.make_room(|queue| queue.expire(now));
        let kind = if channel.is_up() { NodeErrorKind::ConnectionLost } else { NodeErrorKind::Unavailable };
        channel.counters().record_failure(kind);

        let backoff = self.redial_state.record_failure(now, jitter);
        let sent = self.opener.sent_metadata.take().inspect(|sent| sent.record_failure(&error));
        let refused = sent.filter(|_| error.is_refusal()).map(|sent| sent.snapshot.clone());
        let (redial, refused_metadata) = match error {
            TransportError::Unconnected(_) => self.follow_main_channel(),
            _ => (backoff, refused.clone()),
        };

        let node = channel.id();
        let address = channel.address();
        let key = channel.order_key();
        tracing::debug!(%node, %address, key, %error, retry_in = ?redial.delay, "no connection");

        let mut source = error.into_source();
        let latest = &channel.pool().options().headers;
        let is_outdated = refused_metadata.as_ref().is_some_and(|metadata| metadata.is_renewed(latest));
        if is_outdated {
            source = StreamStatus::mark_outdated(source, true);
        }

        let failure = Failure { refused, is_outdated, would_fail_fast: redial.fail_fast };
        let requests = self.renewal_state.record_failure(failure, now);
        self.mark_down(source.clone(), requests == Requests::FailFast, refused_metadata);
        if requests == Requests::FailOlder {
            self.fail_requests_queued_before_opening(&source);
        }

        redial.delay
    }

    /// Returns the redial decision and the rejected metadata for a channel that failed because the main
    /// channel's connection is down. The channel waits for that connection, and fails requests only if the
    /// main channel does.
    fn follow_main_channel(&self) -> (Redial, Option<MetadataSnapshot>) {
        match &*self.opener.main_connection.borrow() {
            MainConnection::Down { fail_fast, refused_metadata, .. } => {
                (Redial { delay: NEVER, fail_fast: *fail_fast }, refused_metadata.clone())
            }
            MainConnection::Dialling | MainConnection::Up(..) => {
                (Redial { delay: NEVER, fail_fast: false }, None)
            }
        }
    }

    /// Fails the requests that were already queued when this channel last sent its metadata to open a stream.
    fn fail_requests_queued_before_opening(&self, source: &Source) {
        for channel in self.opener.waiting_channels() {
            let failed = channel.with_queue(Queue::fail_before_opening);
            channel.fail_unsent(failed, &NodeErrorKind::Unavailable, Some(source));
        }
    }

    /// Notifies callers and the node's other channels that this channel is disconnected.
    fn mark_down(&self, source: Source, fail_fast: bool, refused_metadata: Option<MetadataSnapshot>) {
        if let Some(refused) = &refused_metadata {
            self.channel.mark_refused(&source, fail_fast, refused.clone());
        } else {
            self.channel.clear_refused_metadata();
            self.channel.mark_disconnected(source.clone(), fail_fast);
        }
        self.publish_main_connection(MainConnection::Down { source, fail_fast, refused_metadata });
    }

    /// Returns a random number between 0 and 1.
    fn draw_jitter(&mut self) -> f64 {
        self.jitter_rng.as_mut().map_or_else(fastrand::f64, fastrand::Rng::f64)
    }
}
