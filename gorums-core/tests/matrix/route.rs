//! The network path between a dialler and a server: either a byte relay, or a minimal HTTP/2 proxy with
//! default window sizes.

use std::error::Error;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use gorums_core::testing::{Listener, Network, Traffic};
use gorums_core::{BoxedIo, Connector, ServerBuilder, ServerHandle, wire};
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{Request, Response};
use test_support::for_tonic;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The one-way latency between the front end and the server.
const LATENCY: Duration = Duration::from_millis(4);
/// A GOAWAY frame that has no error code and lets all open streams continue.
const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\0";

type Fallible<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// A single end-to-end connection that uses lean frames.
    Direct,
    /// A proxy that multiplexes the streams from all diallers onto one connection to the server.
    Pooling,
    /// A proxy that opens a separate server connection for each stream, and delays the streams for order
    /// key 0.
    Splitting,
    /// A single end-to-end connection to a tonic server in which the node is mounted.
    Mounted,
}

impl Route {
    pub const ALL: [Self; 4] = [Self::Direct, Self::Pooling, Self::Splitting, Self::Mounted];

    /// Starts a server, and returns its handle and a task that completes when the server has shut down.
    pub fn serve(self, server: ServerBuilder, listener: Listener) -> (ServerHandle, JoinHandle<()>) {
        if self != Self::Mounted {
            let server = server.with_incoming(listener);
            return (server.handle(), tokio::spawn(server.serve().map(Result::unwrap)));
        }

        let mounted = server.mount().unwrap();
        let handle = mounted.handle();
        let connections = for_tonic(listener);
        let watcher = handle.clone();
        let shuts_down = async move { drop(watcher.wait_for_clients(|_| false).await) };

        let host = tonic::transport::Server::builder().add_service(mounted);
        (handle, tokio::spawn(host.serve_with_incoming_shutdown(connections, shuts_down).map(Result::unwrap)))
    }
}

/// The front end that diallers connect to instead of the server.
pub struct Front {
    route: Route,
    network: Network,
    server: std::sync::Mutex<Arc<str>>,
    pooled: Mutex<Option<SendRequest<Bytes>>>,
    /// Tells connections to break. Each connection stays subscribed to this signal and to `go_away` until the
    /// connection ends or the signal fires.
    cut: watch::Sender<()>,
    go_away: watch::Sender<()>,
}

impl Front {
    pub fn new(route: Route, network: &Network, server: &str) -> Arc<Self> {
        network.between("front:0", server).set_both(Traffic::Delay(LATENCY));
        Arc::new(Self {
            route,
            network: network.clone(),
            server: std::sync::Mutex::new(server.into()),
            pooled: Mutex::default(),
            cut: watch::Sender::default(),
            go_away: watch::Sender::default(),
        })
    }

    pub fn cut(&self) {
        self.cut.send_replace(());
    }

    pub fn go_away(&self) {
        self.go_away.send_replace(());
    }

    /// Routes new connections to another server, like a proxy that is reloaded with a new backend.
    pub fn redirect(&self, server: &str) {
        *self.server.lock().unwrap() = server.into();
        self.go_away();
    }

    /// Returns the number of open dialler connections, and how many of them have not received GOAWAY.
    pub fn connections(&self) -> [usize; 2] {
        [self.cut.receiver_count(), self.go_away.receiver_count()]
    }

    pub async fn connect(self: Arc<Self>) -> std::io::Result<BoxedIo> {
        let (near, far) = duplex(64 << 10);
        let mut cut = self.cut.subscribe();
        let mut go_away = self.go_away.subscribe();
        let go_away = async move { drop(go_away.changed().await) };
        let serve = match self.route {
            Route::Direct | Route::Mounted => relay(Box::new(far), self.dial().await?, go_away).boxed(),
            Route::Pooling | Route::Splitting => self.proxy(Box::new(far), go_away).boxed(),
        };

        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = cut.changed() => {}
                _ = serve => {}
            }
        });
        Ok(Box::new(near))
    }

    async fn dial(&self) -> std::io::Result<BoxedIo> {
        let server = self.server.lock().unwrap().clone();
        self.network.from("front:0").connect(server).await
    }

    async fn proxy(self: Arc<Self>, dialler: BoxedIo, go_away: impl Future<Output = ()>) -> Fallible {
        let mut connection = h2::server::handshake(dialler).await?;
        let mut go_away = pin!(go_away.fuse());
        loop {
            tokio::select! {
                biased;
                () = &mut go_away => connection.graceful_shutdown(),
                accepted = connection.accept() => {
                    let (request, respond) = accepted.ok_or("closed")??;
                    tokio::spawn(self.clone().forward(request, respond));
                }
            }
        }
    }

    async fn backend(&self) -> Fallible<SendRequest<Bytes>> {
        let mut pooled = self.pooled.lock().await;
        if let Some(backend) = pooled.clone()
            && let Ok(backend) = backend.ready().await
        {
            return Ok(backend);
        }

        let (backend, connection) = h2::client::handshake(self.dial().await?).await?;
        tokio::spawn(connection);
        *pooled = (self.route == Route::Pooling).then(|| backend.clone());
        Ok(backend)
    }

    /// Forwards one stream to the server. If either end resets the stream, the other end is reset too.
    async fn forward(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
    ) -> Fallible {
        let (head, requests) = request.into_parts();

        if self.route == Route::Splitting && !head.headers.contains_key(wire::ORDER_KEY) {
            sleep(3 * LATENCY).await;
        }
        let Ok(mut backend) = self.backend().await else {
            respond.send_response(Response::builder().status(503).body(())?, true)?;
            return Ok(());
        };
        let (response, mut to_server) = backend.send_request(Request::from_parts(head, ()), false)?;

        let up = async {
            // Ignore errors, because a server that has stopped reading requests may still have replies in
            // flight.
            let _ = pump(requests, &mut to_server).await;
            pending().await
        };

        let down = async {
            let response = tokio::select! {
                biased;
                _ = poll_fn(|cx| respond.poll_reset(cx)) => return Ok(()),
                response = response => response,
            };
            let (head, replies) =
                response.inspect_err(|error| respond.send_reset(reason(error)))?.into_parts();
            let is_over = head.headers.contains_key("grpc-status");
            let mut to_dialler = respond.send_response(Response::from_parts(head, ()), is_over)?;
            if is_over { Ok(()) } else { pump(replies, &mut to_dialler).await }
        };

        tokio::select! {
            biased;
            end = up => end,
            end = down => end,
        }
    }
}

fn reason(error: &h2::Error) -> Reason {
    if error.is_go_away() { Reason::REFUSED_STREAM } else { error.reason().unwrap_or(Reason::INTERNAL_ERROR) }
}

async fn pump(mut from: RecvStream, to: &mut SendStream<Bytes>) -> Fallible {
    loop {
        let data = tokio::select! {
            biased;
            data = from.data() => data,
            _ = poll_fn(|cx| to.poll_reset(cx)) => return Ok(()),
        };
        let Some(data) = data.transpose()? else { break };
        from.flow_control().release_capacity(data.len())?;
        to.send_data(data, false)?;
    }

    match from.trailers().await? {
        Some(trailers) => Ok(to.send_trailers(trailers)?),
        None => Ok(to.send_data(Bytes::new(), true)?),
    }
}

/// Relays all bytes, and injects GOAWAY between two of the server's frames when `go_away` completes.
async fn relay(dialler: BoxedIo, server: BoxedIo, go_away: impl Future<Output = ()>) -> Fallible {
    let (mut from_dialler, mut to_dialler) = split(dialler);
    let (mut from_server, mut to_server) = split(server);

    let up = async {
        copy(&mut from_dialler, &mut to_server).await?;
        to_server.shutdown().await
    };
    let down = async {
        let mut go_away = pin!(go_away.fuse());
        let mut input = BytesMut::new();
        loop {
            tokio::select! {
                biased;
                () = &mut go_away => to_dialler.write_all(GOAWAY).await?,
                read = from_server.read_buf(&mut input) => if read? == 0 {
                    return to_dialler.shutdown().await;
                },
            }

            // Forward only complete frames, so that GOAWAY never lands inside one.
            while let Some(len) =
                input.first_chunk().map(|&head| 9 + (u32::from_be_bytes(head) >> 8) as usize)
                && len <= input.len()
            {
                to_dialler.write_all(&input.split_to(len)).await?;
            }
        }
    };

    let (up, down) = tokio::join!(up, down);
    Ok(up.and(down)?)
}
