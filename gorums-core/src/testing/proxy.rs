//! A loopback TCP proxy that injects faults on demand.

use std::io;
use std::net::SocketAddr;
use std::ops::Deref;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::testing::fault::Faults;

/// A TCP proxy in front of one node. Its [`Faults`] and its target can be changed at any time. Dropping it
/// closes it and all its connections.
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// use gorums::testing::{Proxy, Traffic};
///
/// let proxy = Proxy::start("127.0.0.1:9".parse().unwrap()).await?;
/// let address = proxy.address(); // give this to a configuration
/// proxy.set_both(Traffic::Hold); // traffic is now held back, but connections stay open
/// # let _ = address; Ok::<(), std::io::Error>(()) }).unwrap();
/// ```
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    target: watch::Sender<Option<SocketAddr>>,
    faults: Faults,
    _running: DropGuard,
}

impl Proxy {
    /// Starts a proxy to `target` on a free port.
    pub async fn start(target: SocketAddr) -> io::Result<Self> {
        let proxy = Self::without_target().await?;
        proxy.lead_to(Some(target));
        Ok(proxy)
    }

    /// Starts a proxy on a free port, without a target yet.
    pub(crate) async fn without_target() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;

        let faults = Faults::default();
        let running = CancellationToken::new();
        let target = watch::Sender::new(None);

        let run = run(listener, target.subscribe(), faults.clone());
        tokio::spawn(running.clone().run_until_cancelled_owned(run));
        Ok(Self { address, target, faults, _running: running.drop_guard() })
    }

    /// Forwards new connections to `target`. With `None`, new connections are reset.
    pub fn lead_to(&self, target: Option<SocketAddr>) {
        self.target.send_replace(target);
    }

    /// The address for clients to connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Deref for Proxy {
    type Target = Faults;

    fn deref(&self) -> &Faults {
        &self.faults
    }
}

async fn run(listener: TcpListener, target: watch::Receiver<Option<SocketAddr>>, faults: Faults) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((client, _)) = accepted else { return };
                connections.spawn(connect(client, *target.borrow(), faults.clone()));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn connect(mut client: TcpStream, target: Option<SocketAddr>, faults: Faults) {
    let Some(target) = target else { return reset(&client) };
    let Ok(mut server) = TcpStream::connect(target).await else { return reset(&client) };

    // Ignore errors: at worst, small packets are delayed.
    let _ = client.set_nodelay(true);
    let _ = server.set_nodelay(true);
    if faults.carry(&mut client, &mut server).await.is_err() {
        reset(&client);
        reset(&server);
    }
}

/// Makes the peer see a reset instead of a graceful close when the stream is dropped.
fn reset(stream: &TcpStream) {
    // If this fails, the peer sees a graceful close, which still breaks the connection.
    let _ = stream.set_zero_linger();
}
