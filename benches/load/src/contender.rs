//! The contenders: the quorum call implementations that the benchmark compares.

mod gorums_call;
mod pending;
mod raw_tcp;
mod tarpc_call;
mod tonic_hedge;
mod tonic_p2c;
mod tonic_shed;
mod tonic_stream;
mod tonic_transport;
mod tonic_unary;

use std::fmt;
use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use gorums::Stage;
use tokio::net::TcpListener;

pub(crate) use self::gorums_call::Gorums;
pub(crate) use self::raw_tcp::RawTcp;
pub(crate) use self::tarpc_call::Tarpc;
pub(crate) use self::tonic_hedge::TonicHedge;
pub(crate) use self::tonic_p2c::TonicP2c;
pub(crate) use self::tonic_shed::TonicShed;
pub(crate) use self::tonic_stream::TonicStream;
pub(crate) use self::tonic_unary::Tonic;
use crate::call_type::CallType;
use crate::host::{Host, HostOptions};
use crate::message::Request;
use crate::setup::FullQueue;

/// Describes the call that a contender should make.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) call: CallType,
    /// The number of replies to wait for.
    pub(crate) needed: usize,
    pub(crate) request: Request,
    /// How gorums stages a `quorum-first` call; `None` sends it to all nodes.
    pub(crate) stage: Option<Stage>,
}

/// The settings that a contender needs in order to connect.
#[derive(Clone, Debug)]
pub(crate) struct Connect {
    pub(crate) addresses: Vec<String>,
    pub(crate) raw_tcp_queue: FullQueue,
    pub(crate) queue_messages: Option<usize>,
    pub(crate) queue_bytes: Option<usize>,
    /// The local node, if there is one. The contender serves it as the first node, and `addresses` lists the
    /// other nodes.
    pub(crate) local: Option<Arc<Host>>,
    /// The options that the servers run with.
    pub(crate) options: HostOptions,
    /// Whether to connect lazily, because some nodes may be unreachable.
    pub(crate) lazy: bool,
}

/// A client and server implementation to benchmark. The server echoes requests and counts them.
pub(crate) trait Contender: Send + Sync + Sized + 'static {
    /// Serves one node for as long as the runtime lives.
    fn serve(listener: TcpListener, host: Arc<Host>) -> impl Future<Output = Result<()>> + Send;

    /// Connects to all nodes, and waits for the connections unless `connect.lazy` is set.
    fn connect(connect: &Connect) -> impl Future<Output = Result<Self>> + Send;

    /// Makes a call, and checks its replies.
    fn call<'a>(&'a self, job: &'a Job) -> impl Future<Output = Result<()>> + Send + 'a;

    /// Closes the connections, for contenders that do not close them on drop.
    fn close(&self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Waits for the first `needed` successful replies. Used by contenders that call each node separately.
///
/// Returns as soon as the outcome is known, which cancels the remaining requests.
async fn wait_for_quorum<E: fmt::Display>(
    needed: usize,
    calls: impl Iterator<Item = impl Future<Output = Result<Bytes, E>>>,
    job: &Job,
) -> Result<()> {
    let mut replies: FuturesUnordered<_> = calls.collect();
    let mut received = 0;

    while received < needed {
        match replies.next().await {
            Some(Ok(reply)) => {
                check(&reply, job)?;
                received += 1;
            }
            Some(Err(_)) if received + replies.len() >= needed => {}
            Some(Err(error)) => bail!("received only {received} of {needed} replies: {error}"),
            None => bail!("received only {received} of {needed} replies"),
        }
    }
    Ok(())
}

/// Checks that a reply has the requested length.
fn check(reply: &Bytes, job: &Job) -> Result<()> {
    let len = reply.len();
    let expected = job.request.reply_bytes as usize;
    if len != expected {
        bail!("expected a reply of {expected} bytes, got {len}");
    }
    Ok(())
}
