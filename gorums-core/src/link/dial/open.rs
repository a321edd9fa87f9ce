//! Opens a channel's streams. The main stream gets a new connection, which the other order keys then share.
//!
//! Requests wait until the node has [accepted](super::accept) the stream.
//!
//! Requests may have run even if their stream ends with an error status, because a proxy can forward some
//! requests and then send the status itself. Also, a client does not always wait for the response headers, so
//! it may send requests before it learns of a rejection. Requests that were already sent therefore fail with
//! `ConnectionLost`. They fail with `Unavailable` only in the two cases where the status proves that nothing
//! ran:
//!
//! - The status comes with the `gorums-features` header, which shows that the node itself, not a proxy,
//!   rejected the stream.
//! - The status says that the stream's path is unknown.

use std::sync::{Arc, Weak};

use http::HeaderMap;
use tokio::time::timeout;

use crate::link::channel::Channel;
use crate::link::dial::DialSettings;
use crate::link::dial::accept::{Silence, accepted};
use crate::link::dial::claims::{ExpectedServer, Listing};
use crate::link::dial::connection::{Connection, MainConnection, SharedConnectionState};
use crate::link::dial::stream::{DialledStream, Role};
use crate::link::pool::SentMetadata;
use crate::link::queue::Queue;
use crate::link::router::MessageRouter;
use crate::link::router::serving::Handling;
use crate::link::stream::driver::Driver;
use crate::link::stream::network::Network;
use crate::peer::access::Permit;
use crate::peer::identity::{ServerIdentity, Token, set_header};
use crate::transport::{
    self, Connected, Duplex, Hop, PeerCertificates, PingPolicy, Streams, TcpDialler, TransportError,
    header_list_size,
};
use crate::util::sync::{Mutex, watch};
use crate::util::task::boxed;
use crate::wire;

/// Larger metadata waits for the server's settings, which allow larger frames. Until they arrive, frames hold
/// 16 KiB, and `h2` rejects a header list of more than seven frames, whatever the server's limit.
const MAX_METADATA_BEFORE_SETTINGS: usize = 32 << 10;

/// The state that all channels to one dialled node share.
pub(super) struct DialledNode {
    pub(super) listing: Arc<Listing>,
    /// The random token that identifies the main channel's streams to the server.
    pub(super) main_channel_token: Token,
    pub(super) main_connection: watch::Sender<MainConnection>,
    pub(super) settings: DialSettings,
    pub(super) secondary_channels: Mutex<Vec<Weak<Channel>>>,
}

pub(super) struct Opener {
    channel: Arc<Channel>,
    pub(super) node: Arc<DialledNode>,
    /// A random token that identifies this channel's streams to the server. No other node learns the token,
    /// so none can use it to replace a stream.
    channel_token: Token,
    /// The number of times this channel has tried to open a stream.
    open_attempts: u64,
    /// The attempt number of a retired stream that is still draining. This number is sent when the next
    /// stream opens, so that the server keeps the retired stream open.
    draining_stream_number: Option<u64>,
    /// The metadata that was sent when the last stream was opened.
    pub(super) sent_metadata: Option<Arc<SentMetadata>>,
    /// Whether the next stream may be used although the server has sent no message.
    pub(super) silence: Silence,
    pub(super) tcp_dialler: TcpDialler,
    pub(super) ping_policy: PingPolicy,
    pub(super) main_connection: watch::Receiver<MainConnection>,
    /// Handles the node's callbacks to this process. Only the main stream carries callbacks.
    pub(super) callback_handling: Option<Arc<dyn Handling>>,
}

impl Opener {
    pub(super) fn new(channel: Arc<Channel>, node: Arc<DialledNode>) -> Self {
        if !channel.is_main() {
            node.secondary_channels.lock().push(Arc::downgrade(&channel));
        }

        let callbacks = node.settings.callbacks.as_ref().filter(|_| channel.is_main());
        Self {
            channel_token: if channel.is_main() { node.main_channel_token } else { Token::random() },
            open_attempts: 0,
            draining_stream_number: None,
            sent_metadata: None,
            silence: Silence::Trusted,
            tcp_dialler: TcpDialler::default(),
            ping_policy: PingPolicy::default(),
            main_connection: node.main_connection.subscribe(),
            callback_handling: callbacks.map(|callbacks| callbacks.handling(channel.clone())),
            channel,
            node,
        }
    }

    /// Records that the current stream will keep draining while the next one opens.
    pub(super) fn mark_current_stream_draining(&mut self) {
        self.draining_stream_number = Some(self.open_attempts);
    }

    /// Returns the channels whose requests depend on this channel's stream. Every order key depends on the
    /// main stream.
    pub(super) fn waiting_channels(&self) -> Vec<Arc<Channel>> {
        let mut channels = vec![self.channel.clone()];
        if self.channel.is_main() {
            channels.extend(self.node.secondary_channels.lock().iter().filter_map(Weak::upgrade));
        }
        channels
    }

    /// Opens a stream, and checks that the server which accepts it is the expected node.
    pub(super) async fn open(&mut self) -> Result<Box<DialledStream>, TransportError> {
        self.open_attempts += 1;
        let stream = if self.channel.is_main() {
            self.open_main_stream().await?
        } else {
            self.open_secondary_stream().await?
        };
        self.draining_stream_number = None;
        Ok(stream)
    }

    async fn open_main_stream(&mut self) -> Result<Box<DialledStream>, TransportError> {
        let channel = &self.channel.clone();
        let options = channel.pool().options();
        let address = channel.address();
        options.access.check_peer_allowed(channel.id().into()).map_err(TransportError::Revoked)?;

        let connecting = async {
            let (io, found) = match &self.node.settings.connector {
                Some(connector) => connector.connect_verified(address.clone()).await?,
                None => (self.tcp_dialler.connect(address, &options.transport).await?, None),
            };
            if found.is_some_and(|found| found != channel.id()) {
                return Err(TransportError::WrongNode { expected: channel.id(), found });
            }

            let policy = self.ping_policy.clone();
            let mut connected =
                transport::connect(io, channel.id(), address, &options.security, &options.transport, policy)
                    .await?;
            if found.is_some() {
                connected.certificates.get_or_insert_with(|| PeerCertificates::verified(found));
            }
            Ok(connected)
        };

        let limit = options.connect_timeout;
        let connected = timeout(limit, boxed(connecting)).await;
        let Connected { mut streams, connection, certificates } =
            connected.map_err(|_| self.tcp_dialler.timed_out(limit))??;
        channel.counters().record_connection();

        let mut connection = Connection::new(connection, certificates);
        if header_list_size(options.headers.borrow().as_ref()) > MAX_METADATA_BEFORE_SETTINGS {
            connection.wait_for_settings().await?;
        }

        let expected_server = self.node.listing.expected_server();
        let mut duplex = self.send_open_request(&mut streams, expected_server)?;
        let headers = accepted(&mut duplex, Some(&mut connection), limit, &mut self.silence).await;
        let headers =
            headers.map_err(|error| self.explain(connection.prefer_connection_error(error), duplex.hop()))?;

        let shared = connection.shared.clone();
        let permit = self.acquire_permit(&shared)?;
        let is_id_certified = shared
            .certificates
            .as_ref()
            .is_some_and(|certificates| certificates.node_ids() == [channel.id()]);

        let listing = self.node.listing.clone();
        let claim_holder = shared.clone();
        let check_server = move |headers: &HeaderMap| {
            if let Some(claim) = listing.claim(ServerIdentity::read(headers), is_id_certified)? {
                let _ = claim_holder.server_claim.set(claim);
            }
            Ok(())
        };
        check_server(headers.as_ref().unwrap_or(&HeaderMap::new()))?;

        self.node.main_connection.send_replace(MainConnection::Up(streams, shared.clone()));
        let mut stream =
            self.start_driver(duplex, headers, permit, shared, Role::Main(connection, expected_server));
        // A peer that has sent no headers yet may be a Go node or a proxy. If headers arrive later, check the
        // server's identity before any reply is accepted.
        stream.driver.transport().set_late_header_check(Box::new(check_server));
        Ok(stream)
    }

    async fn open_secondary_stream(&mut self) -> Result<Box<DialledStream>, TransportError> {
        self.node.listing.main_channel.request_connection();

        // Wait for the main channel's connection. This needs no timeout, because the main channel's dial has
        // one.
        let (mut streams, shared) = loop {
            match &*self.main_connection.borrow_and_update() {
                MainConnection::Up(streams, shared) if !shared.retire_signal.is_cancelled() => {
                    break (streams.clone(), shared.clone());
                }
                // The main channel is about to dial again.
                MainConnection::Down { refused_metadata: Some(refused), .. }
                    if refused.is_renewed(&self.channel.pool().options().headers) => {}
                MainConnection::Down { source, .. } => {
                    return Err(TransportError::Unconnected(source.clone()));
                }
                MainConnection::Up(..) | MainConnection::Dialling => {}
            }
            self.main_connection.changed().await.map_err(|_| TransportError::Ended)?;
        };

        let token = shared.secondary_streams.token();
        let limit = self.channel.pool().options().connect_timeout;

        // The main stream counts towards the server's limit too.
        let slot = timeout(limit, shared.stream_slots.acquire(|| streams.limit().saturating_sub(1))).await;
        let slot = slot.map_err(|_| TransportError::NoMoreStreams(limit))?;
        let role = Role::Secondary { _token: token, _slot: slot };

        let expected_server = self.node.listing.expected_server();
        let mut duplex = self.send_open_request(&mut streams, expected_server)?;
        let headers = accepted(&mut duplex, None, limit, &mut self.silence).await;
        let headers = headers.map_err(|error| self.explain(error, duplex.hop()))?;

        let permit = self.acquire_permit(&shared)?;
        Ok(self.start_driver(duplex, headers, permit, shared, role))
    }

    /// Replaces the error of a stream that was not accepted, if its symptom hides a likely cause.
    fn explain(&self, error: TransportError, hop: &Hop) -> TransportError {
        let metadata_size = self.sent_metadata.as_ref().map_or(0, |sent| sent.snapshot.size());
        match error {
            // A full server leaves new connections in its listener's backlog.
            TransportError::KeepaliveTimeout(limit) if !hop.has_responded() => {
                TransportError::NoResponse(limit)
            }
            // `h2` treats headers far beyond its limit as a flood, and closes the whole connection.
            TransportError::Http2(_) | TransportError::Io(_) | TransportError::Ended
                if hop.max_header_list_size().is_some_and(|limit| metadata_size > limit) =>
            {
                TransportError::metadata_too_large(hop)
            }
            error => error,
        }
    }

    /// Gets the access permit for a new stream. Fails if the node was banned, left the committee, or lost its
    /// pinned key while the stream was being opened.
    fn acquire_permit(&self, connection: &SharedConnectionState) -> Result<Arc<Permit>, TransportError> {
        let options = self.channel.pool().options();
        let node = self.channel.id();
        let pin = options.security.watch_key(node, connection.certificates.as_ref());
        pin.and_then(|pin| options.access.admit_stream(node.into(), &[], None, pin))
            .map_err(TransportError::Revoked)
    }

    /// Sends the HTTP/2 request that opens a stream. Each stream repeats all headers, because a proxy may
    /// move it to another connection.
    fn send_open_request(
        &mut self,
        streams: &mut Streams,
        expected_server: ExpectedServer,
    ) -> Result<Duplex, TransportError> {
        // Record the end of each queue before reading the metadata. This ensures that none of the requests
        // queued up to that point was made with a newer token than the one sent here.
        for channel in self.waiting_channels() {
            channel.with_queue(Queue::mark_opening);
        }

        let Self { channel, node, channel_token, open_attempts, .. } = self;
        let options = channel.pool().options();
        let sent = self.sent_metadata.insert(channel.pool().last_sent_metadata.refresh(&options.headers));

        let mut headers = sent.snapshot.to_headers();
        expected_server.name.write(&mut headers);
        set_header(&mut headers, wire::NEEDS_CLUSTER, expected_server.needs_cluster.then_some(1));
        set_header(&mut headers, wire::CLIENT, Some(format!("{channel_token}-{open_attempts}")));
        set_header(&mut headers, wire::STREAM, Some(format!("{channel_token}.{open_attempts}")));
        set_header(&mut headers, wire::DRAINING, self.draining_stream_number);
        set_header(&mut headers, wire::ORDER_KEY, (!channel.is_main()).then(|| channel.order_key()));
        set_header(&mut headers, wire::MAIN_STREAM, (!channel.is_main()).then_some(node.main_channel_token));
        if let Some(callbacks) = node.settings.callbacks.as_ref().filter(|_| channel.is_main()) {
            headers.insert(wire::NODE_ID, callbacks.claim());
        }

        #[cfg(feature = "testing")]
        let stream = headers.get(wire::STREAM).cloned();
        #[cfg(feature = "testing")]
        channel.tag.set_from(stream.as_ref());
        let duplex = streams.open(channel.address(), &options.security, headers)?;
        #[cfg(feature = "testing")]
        let duplex = duplex.traced(stream.as_ref(), crate::id::Initiator::Client);
        Ok(duplex)
    }

    fn start_driver(
        &self,
        duplex: Duplex,
        headers: Option<HeaderMap>,
        permit: Arc<Permit>,
        shared: Arc<SharedConnectionState>,
        role: Role,
    ) -> Box<DialledStream> {
        let outbox = self.channel.open_stream();
        let handling = self.callback_handling.clone();
        let dispatcher = handling.as_ref().map(|handling| {
            handling.dispatcher(outbox.clone(), shared.certificates.clone(), Some(permit.clone()))
        });

        let mut router = MessageRouter::new(self.channel.clone(), outbox, dispatcher);
        let mut network = Network::new(duplex, &router, &permit);
        if let Some(headers) = headers {
            network.apply_peer_headers(&mut router, &headers);
        } else if network.is_next_hop_rust_node() {
            // Requests are held back for an unconfirmed token only if the peer is a Rust node. An older Go
            // server sends no headers until it has a request to answer, so holding its requests would stall
            // the stream.
            network.set_unconfirmed_metadata(self.sent_metadata.clone());
        }

        Box::new(DialledStream {
            driver: Driver::new(network, router),
            connection_state: shared,
            role,
            callback_handling: handling,
            permit,
        })
    }
}
