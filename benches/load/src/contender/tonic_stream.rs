//! The fastest usual way to use tonic: one stream in both directions for each node, and a router that is written by hand.
//! tonic writes the messages that have queued up together.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Result, anyhow};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use super::pending::Pending;
use super::{Connect, Contender, Job, enough, tonic_transport};
use crate::host::Host;
use crate::message::{NumberedReply, NumberedRequest};

/// The code that `build.rs` generated.
#[allow(missing_docs, unreachable_pub, clippy::pedantic, reason = "it is generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Router.rs"));
}

use generated::router_client::RouterClient;
use generated::router_server::{Router, RouterServer};

/// How many messages may wait for a stream, as in the router over TCP.
const QUEUE: usize = 1_024;

/// One link for each node.
pub(crate) struct TonicStream {
    links: Vec<Link>,
    calls: AtomicU64,
}

impl Contender for TonicStream {
    async fn serve(listener: TcpListener, host: Arc<Host>) -> Result<()> {
        tonic_transport::serve(listener, &host.options, Routes::new(RouterServer::new(Echo(host.clone()))))
            .await
    }

    async fn connect(connect: &Connect) -> Result<Self> {
        let links = tonic_transport::channels(connect).await?.into_iter().map(Link::open).collect();
        Ok(Self { links, calls: AtomicU64::new(0) })
    }

    async fn call(&self, job: &Job) -> Result<()> {
        let links = if job.call.is_to_one() { &self.links[..1] } else { &self.links[..] };
        let id = self.calls.fetch_add(1, Relaxed);
        let calls = links.iter().map(|link| {
            link.pending.call(id, async move {
                let request = NumberedRequest { id, request: job.request.clone() };
                link.queue.send(request).await.map_err(|_| anyhow!("the stream is closed"))
            })
        });
        enough(job.needed, calls, job).await
    }
}

/// The stream to one node.
struct Link {
    queue: mpsc::Sender<NumberedRequest>,
    pending: Pending,
    reader: AbortHandle,
}

impl Link {
    fn open(channel: Channel) -> Self {
        let (queue, requests) = queue();
        let pending = Pending::default();
        let waiting = pending.clone();
        let reader = tokio::spawn(async move {
            let mut replies = RouterClient::new(channel).route(requests).await?.into_inner();
            while let Some(reply) = replies.message().await? {
                waiting.deliver(reply.id, reply.payload);
            }
            Ok::<(), Status>(())
        });
        Self { queue, pending, reader: reader.abort_handle() }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

struct Echo(Arc<Host>);

#[tonic::async_trait]
impl Router for Echo {
    type RouteStream = BoxStream<'static, Result<NumberedReply, Status>>;

    async fn route(
        &self,
        requests: tonic::Request<Streaming<NumberedRequest>>,
    ) -> Result<Response<Self::RouteStream>, Status> {
        let (host, mut requests, (replies, queued)) = (self.0.clone(), requests.into_inner(), queue());
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                if host.is_concurrent() {
                    let (host, replies) = (host.clone(), replies.clone());
                    tokio::spawn(async move { answer(&host, request, &replies).await });
                } else {
                    answer(&host, request, &replies).await;
                }
            }
        });
        Ok(Response::new(queued.map(Ok).boxed()))
    }
}

async fn answer(
    host: &Host,
    NumberedRequest { id, request }: NumberedRequest,
    replies: &mpsc::Sender<NumberedReply>,
) {
    host.handle().await;
    // The client may have gone.
    let _ = replies.send(NumberedReply { id, payload: request.reply().payload }).await;
}

/// A bounded queue, and the stream of its messages.
fn queue<T>() -> (mpsc::Sender<T>, impl Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(QUEUE);
    (sender, stream::poll_fn(move |cx| receiver.poll_recv(cx)))
}
