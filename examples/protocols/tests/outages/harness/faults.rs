//! The faults that can be injected into a cluster, and the connector and interceptor that apply them.

use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use gorums::testing::Network;
use gorums::{Connector, Next, ServerBuilder, ServerCall, Status};
use tokio::sync::watch;
use tokio::time::sleep;

use super::cluster::address;

/// How many of one sender's requests a [busy](Fault::AllBusy) node handles per second and order key.
pub(crate) const REQUESTS_PER_SECOND: u32 = 25;
/// Much longer than a round trip, but within the default call timeout.
const SLOW_SYNC: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The node's process is killed, and restarted when the fault ends.
    Dead,
    /// All traffic to and from the node is held. It is delivered when the fault ends, unless its connection
    /// has closed.
    Hung,
    /// The node answers pings, but its handlers hang.
    Stuck,
    /// The node can open connections, but connections to it are refused.
    CannotBeDialled,
    /// The node accepts connections, but its own are refused.
    CannotDial,
    /// All traffic to the node is lost.
    CannotReceive,
    /// All traffic from the node is lost.
    CannotSend,
    /// Each of the node's handlers waits for a slow disk.
    SlowStorage,
    /// The node's handlers take effect, and then return an error.
    FailsLate,
    /// The node's handlers panic.
    Panics,
    /// Every node is limited to [`REQUESTS_PER_SECOND`], whichever node the fault names.
    AllBusy,
}

/// The current fault, and the id of the node that has it.
type Current = watch::Receiver<Option<(Fault, u32)>>;

/// Returns a connector for the host `own`, which refuses the connections that the current fault prevents.
pub(super) fn connector(network: &Network, own: String, current: Current) -> impl Connector + use<> {
    let inner = network.from(&own);
    move |target: Arc<str>| {
        let is_refused = match *current.borrow() {
            Some((Fault::CannotBeDialled, id)) => *target == address(id),
            Some((Fault::CannotDial, id)) => own == address(id),
            _ => false,
        };

        let connecting = (!is_refused).then(|| inner.connect(target));
        async move { connecting.ok_or(io::Error::from(io::ErrorKind::ConnectionRefused))?.await }
    }
}

/// Applies the current fault to the handlers of node `id`.
pub(super) fn intercept(server: ServerBuilder, id: u32, current: Current) -> ServerBuilder {
    server.interceptor(move |call: ServerCall, next: Next| {
        let mut current = current.clone();
        async move {
            _ = current.wait_for(|fault| *fault != Some((Fault::Stuck, id))).await;

            let fault = current.borrow().filter(|(fault, node)| *node == id || *fault == Fault::AllBusy);
            match fault {
                Some((Fault::AllBusy, _)) => sleep(Duration::from_secs(1) / REQUESTS_PER_SECOND).await,
                // This handler in `leader.rs` only queues an operation, so it uses no storage.
                _ if call.method().ends_with("Register.Execute") => {}
                Some((Fault::SlowStorage, _)) => sleep(SLOW_SYNC).await,
                Some((Fault::FailsLate, _)) => {
                    next.run(call).await?;
                    return Err(Status::unavailable("the sync has timed out"));
                }
                // Unlike `panic!`, this prints nothing.
                Some((Fault::Panics, _)) => resume_unwind(Box::new("the storage has panicked")),
                _ => {}
            }
            next.run(call).await
        }
    })
}
