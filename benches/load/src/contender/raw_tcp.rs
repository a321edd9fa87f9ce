//! A router over raw TCP, as a competent engineer would write it by hand. Each node has a bounded queue, a
//! task that writes queued messages in batches, a task that reads replies, and a map from pending calls to
//! oneshot channels.

mod frames;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::AbortHandle;

use self::frames::{Frame, FrameReader, write_frames};
use super::pending::Pending;
use super::{Connect, Contender, Job, wait_for_quorum};
use crate::host::Host;
use crate::message::answer;
use crate::setup::FullQueue;
use crate::tail::Cost;

/// The default number of messages that may be queued per node.
const QUEUE: usize = 1_024;
/// The id of one-way messages, which get no reply.
const ONE_WAY: u64 = 0;

/// A client with one link per node.
pub(crate) struct RawTcp {
    links: Vec<Link>,
    last_id: AtomicU64,
}

impl Contender for RawTcp {
    async fn serve(listener: TcpListener, host: Arc<Host>) -> Result<()> {
        loop {
            let (stream, _) = listener.accept().await?;
            tokio::spawn(echo(stream, host.clone()));
        }
    }

    async fn connect(connect: &Connect) -> Result<Self> {
        let mut links = Vec::new();
        for address in &connect.addresses {
            let link =
                Link::open(address, connect).await.with_context(|| format!("cannot connect to {address}"))?;
            links.push(link);
        }
        Ok(Self { links, last_id: AtomicU64::new(ONE_WAY) })
    }

    async fn call(&self, job: &Job) -> Result<()> {
        let links = if job.call.is_to_one() { &self.links[..1] } else { &self.links[..] };
        let frame =
            |id| Frame { id, reply_bytes: job.request.reply_bytes, payload: job.request.payload.clone() };

        if job.call.is_one_way() {
            for link in links {
                link.send(frame(ONE_WAY)).await?;
            }
            return Ok(());
        }

        let id = self.last_id.fetch_add(1, Relaxed) + 1;
        wait_for_quorum(job.needed, links.iter().map(|link| link.call(frame(id))), job).await
    }
}

/// The connection to one node.
struct Link {
    queue: mpsc::Sender<Frame>,
    full: FullQueue,
    pending: Pending,
    tasks: [AbortHandle; 2],
}

impl Link {
    async fn open(address: &str, connect: &Connect) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();

        let full = connect.raw_tcp_queue;
        let bound = match full {
            FullQueue::Grow => Semaphore::MAX_PERMITS,
            FullQueue::Wait | FullQueue::Fail => {
                connect.queue_messages.unwrap_or(QUEUE).min(Semaphore::MAX_PERMITS)
            }
        };
        let (queue, queued) = mpsc::channel(bound);

        let pending = Pending::default();
        let writing = tokio::spawn(write_frames(writer, queued));
        let reading = tokio::spawn(deliver(FrameReader::new(reader), pending.clone()));
        Ok(Self { queue, full, pending, tasks: [writing.abort_handle(), reading.abort_handle()] })
    }

    async fn call(&self, frame: Frame) -> Result<Bytes> {
        self.pending.call(frame.id, self.send(frame)).await
    }

    async fn send(&self, frame: Frame) -> Result<()> {
        match self.full {
            FullQueue::Fail => self.queue.try_send(frame).map_err(|_| anyhow!("the queue is full")),
            FullQueue::Wait | FullQueue::Grow => {
                self.queue.send(frame).await.map_err(|_| anyhow!("the connection is closed"))
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

/// Reads replies and delivers them to their pending calls.
async fn deliver(mut frames: FrameReader, pending: Pending) -> io::Result<()> {
    while let Some(frame) = frames.next().await? {
        pending.deliver(frame.id, frame.payload);
    }
    Ok(())
}

/// Serves one connection.
async fn echo(stream: TcpStream, host: Arc<Host>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, writer) = stream.into_split();
    let (replies, queued) = mpsc::channel(QUEUE);
    tokio::spawn(write_frames(writer, queued));

    let mut frames = FrameReader::new(reader);
    while let Some(mut frame) = frames.next().await? {
        if frame.id == ONE_WAY {
            host.counts.request();
            continue;
        }

        frame.payload = answer(frame.payload, frame.reply_bytes);
        if host.is_concurrent() {
            let host = host.clone();
            let replies = replies.clone();
            tokio::spawn(async move {
                host.handle(Cost::Usual).await;
                replies.send(frame).await
            });
            continue;
        }

        host.handle(Cost::Usual).await;
        if replies.send(frame).await.is_err() {
            break;
        }
    }
    Ok(())
}
