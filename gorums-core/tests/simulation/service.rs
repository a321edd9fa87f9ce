//! A service whose handlers do what the plan says, and record it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::poll_immediate;
use gorums::testing::catalog::CallKind;
use gorums::testing::sim;
use gorums::{Code, Configuration, Requests, ServerContext, Status, Updates, Versioned};
use tokio::time::{Instant, sleep};

use crate::plan::call::{Call, Caller, Outcome, Shape};
use crate::record::{Run, Scene};
use crate::{MIB, SECOND};

/// The key of the metadata that has the number of a call.
pub const CALL_NUMBER: &str = "call";
/// The codes with which handlers refuse. Nothing else in the system uses them for a two-way call.
pub const REFUSALS: [Code; 2] = [Code::FailedPrecondition, Code::Aborted];
/// A streaming handler is at most 16 MiB ahead of its reader, plus one message.
const MAX_UNREAD: usize = 21 * MIB;
/// Where nothing is broken, a call back or a chunk takes a round trip. This is far more.
const PROMPT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, prost::Message)]
pub struct Work {
    #[prost(uint64, tag = "1")]
    pub call: u64,
    /// The place of a chunk in its upload.
    #[prost(uint64, tag = "2")]
    pub part: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub padding: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Done {
    #[prost(uint64, tag = "1")]
    pub call: u64,
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// The place of an update in its stream.
    #[prost(uint64, tag = "3")]
    pub part: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub padding: Bytes,
}

impl Versioned for Done {
    type Version = u32;

    fn version(&self) -> u32 {
        self.node
    }
}

pub fn padding(size: usize) -> Bytes {
    static ZEROS: std::sync::LazyLock<Bytes> = std::sync::LazyLock::new(|| vec![0; 5 * MIB].into());
    ZEROS.slice(..size)
}

#[gorums_macros::service(package = "simulation")]
pub trait Log {
    #[rpc]
    async fn add_one(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status>;
    #[rpc(idempotent)]
    async fn set_one(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status>;
    #[quorumcall]
    async fn add(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status>;
    #[quorumcall(idempotent)]
    async fn set(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status>;
    #[unicast]
    async fn hint(&self, ctx: &ServerContext, work: Work);
    #[multicast]
    async fn spread(&self, ctx: &ServerContext, work: Work);
    #[quorumcall(stream)]
    async fn scan(&self, ctx: &ServerContext, work: Work, updates: Updates<Done>) -> Result<(), Status>;
    #[rpc(upload)]
    async fn put_one(&self, ctx: &ServerContext, chunks: Requests<Work>) -> Result<Done, Status>;
    #[quorumcall(upload)]
    async fn put(&self, ctx: &ServerContext, chunks: Requests<Work>) -> Result<Done, Status>;
}

/// Nodes and clients answer this at once.
#[gorums_macros::service(package = "simulation")]
pub trait Probe {
    #[quorumcall(idempotent)]
    async fn ping(&self, ctx: &ServerContext, request: ()) -> Result<(), Status>;
}

pub struct Pong;

impl Probe for Pong {
    async fn ping(&self, _: &ServerContext, (): ()) -> Result<(), Status> {
        Ok(())
    }
}

pub struct Replica {
    pub node: u32,
    pub scene: Arc<Scene>,
    pub peers: Configuration,
    pub lock: tokio::sync::Mutex<()>,
}

/// A handler at work. Dropping it records its end.
struct Handling<'a> {
    replica: &'a Replica,
    ctx: &'a ServerContext,
    number: usize,
    call: &'a Call,
    run: usize,
}

impl Replica {
    fn start<'a>(&'a self, ctx: &'a ServerContext, work: &Work) -> Handling<'a> {
        let text = |value: &gorums::MetadataValue<_>| {
            tonic::metadata::AsciiMetadataValue::to_str(value).unwrap().to_owned()
        };
        let number = ctx
            .metadata()
            .get(CALL_NUMBER)
            .map_or(work.call as usize, |number| text(number).parse().unwrap());
        let stream = text(ctx.connection_metadata().get(gorums::wire::STREAM).unwrap());
        let (channel, dial) = stream.split_once('.').unwrap();
        sim::note(format_args!("handles call {number}"));
        let mut record = self.scene.record();
        let (started, run) = (record.now(), record.runs.len());
        record.calls[number].runs.push(run);
        record.runs.push(Run {
            call: number,
            node: self.node,
            stream: (channel.to_owned(), dial.parse().unwrap()),
            started,
            deadline: ctx.remaining().map(|remaining| started.time + remaining),
            passed_turn: None,
            cancelled: None,
            ended: None,
            has_effect: false,
            completed: None,
        });
        Handling { replica: self, ctx, number, call: &self.scene.plan.calls[number], run }
    }

    async fn answer(&self, ctx: &ServerContext, work: &Work) -> Result<Done, Status> {
        let handling = self.start(ctx, work);
        let work = async {
            handling.update(|run| run.has_effect = true);
            handling.pause().await?;
            Ok(handling.done(0))
        };
        handling.run(work).await
    }

    async fn receive(&self, ctx: &ServerContext, chunks: Requests<Work>) -> Result<Done, Status> {
        let handling = self.start(ctx, &Work::default());
        let work = async {
            let read = handling.read_chunks(chunks).await;
            // Chunks that arrive meanwhile find nobody reading.
            if !handling.call.handler.flush.is_zero() {
                sleep(handling.call.handler.flush).await;
            }
            read.map(|()| handling.done(0))
        };
        handling.run(work).await
    }
}

impl Handling<'_> {
    /// Does `work` amid all else that the plan says.
    async fn run<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let handler = self.call.handler;
        let all = async {
            if handler.releases {
                self.pass_turn();
                self.ctx.release();
            }
            self.refuse_or_panic()?;
            let _locked = if handler.locks { Some(self.replica.lock.lock().await) } else { None };
            self.call_others().await;
            let output = work.await?;
            let now = self.replica.scene.record().now();
            self.update(|run| run.completed = Some(now));
            Ok(output)
        };
        tokio::select! {
            biased;
            never = self.watch_cancellation() => match never {},
            output = all => output,
        }
    }

    async fn watch_cancellation(&self) -> Infallible {
        self.ctx.cancelled().await;
        self.update(|run| run.cancelled = Some(sim::elapsed()));
        std::future::pending().await
    }

    fn refuse_or_panic(&self) -> Result<(), Status> {
        let node = self.replica.node;
        let is_first =
            self.replica.scene.record().runs_of(self.number).filter(|run| run.node == node).count() == 1;
        match self.call.handler.outcome {
            Outcome::Refuses => Err(Status::new(REFUSALS[0], "told to refuse")),
            Outcome::IsBusyOnce if is_first => Err(Status::new(REFUSALS[1], "told to be busy")),
            Outcome::Panics => {
                self.update(|run| run.has_effect = true);
                sim::reached("a handler panicked");
                std::panic::resume_unwind(Box::new("told to panic"))
            }
            Outcome::Succeeds | Outcome::IsBusyOnce => Ok(()),
        }
    }

    async fn call_others(&self) {
        if self.call.handler.calls_peers
            && self.replica.peers.ping(()).timeout(SECOND / 4).majority().await.is_ok()
        {
            sim::reached("a nested call succeeded");
        }
        if let Some(caller) = self.ctx.caller().filter(|_| self.call.handler.calls_back) {
            let start = Instant::now();
            match ProbeNodeClient::ping(caller, ()).timeout(PROMPT).await {
                Ok(()) => sim::reached("a call back succeeded"),
                Err(error) if self.replica.scene.plan.is_calm && start.elapsed() >= PROMPT => {
                    self.violation(crate::oracle::BLOCKED_CALL_BACK, &format!("its call back: {error}"));
                }
                Err(_) => {}
            }
        }
    }

    /// Does one piece of work.
    async fn pause(&self) -> Result<(), Status> {
        let slow_disk = self.replica.scene.record().slow_disks.get(&self.replica.node).copied();
        let pause = self.call.handler.pause + slow_disk.unwrap_or_default();
        if pause.is_zero() {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = self.ctx.cancelled(), if self.call.handler.heeds_cancellation => {
                sim::reached("a handler returned on cancellation");
                Err(Status::cancelled("the caller has gone"))
            }
            () = sleep(pause) => Ok(()),
        }
    }

    async fn read_chunks(&self, mut chunks: Requests<Work>) -> Result<(), Status> {
        let source = self.call.source().unwrap();
        self.pass_turn();
        for part in 0.. {
            let waits_since = sim::elapsed();
            let next = chunks.message().await;
            self.check_chunk_was_prompt(part, waits_since);
            let Some(chunk) = next? else {
                if part != source.chunks || source.breaks {
                    self.violation(
                        "G5 an upload that ends cleanly is complete",
                        &format!("{part} chunks came"),
                    );
                }
                break;
            };
            if (chunk.call as usize, chunk.part as usize) != (self.number, part) {
                self.violation("G1 order of chunks", &format!("chunk {} came as number {part}", chunk.part));
            }
            self.update(|run| run.has_effect = true);
            self.pause().await?;
        }
        self.update(|run| run.has_effect = true);
        Ok(())
    }

    /// A chunk that the caller has given to gorums does not wait behind other requests.
    fn check_chunk_was_prompt(&self, part: usize, waits_since: Duration) {
        let offered = self.replica.scene.record().calls[self.number].chunks_offered.get(part).copied();
        let waited = offered.map(|offered| sim::elapsed().saturating_sub(offered.max(waits_since)));
        // A large upload to several nodes goes at the pace of the slowest.
        let waits_for_others = self.call.kind == CallKind::QuorumUpload && self.call.size > 100;
        let is_judged =
            self.replica.scene.plan.is_calm && self.call.caller == Caller::Waits && !waits_for_others;
        if is_judged && waited.is_some_and(|waited| waited > PROMPT) {
            self.violation(crate::oracle::STUCK, &format!("chunk {part} took {waited:?}"));
        }
    }

    async fn send_updates(&self, mut out: Updates<Done>) -> Result<(), Status> {
        let Shape::Stream { updates, .. } = self.call.shape else { unreachable!("only streams call `scan`") };
        self.update(|run| run.has_effect = true);
        for part in 0..updates {
            if self.pause().await.is_err() {
                return Ok(());
            }
            let mut sending = pin!(out.send(self.done(part)));
            if let Some(sent) = poll_immediate(&mut sending).await {
                sent?;
            } else {
                sim::reached("a handler waited for its reader");
                self.pass_turn();
                sending.await?;
            }
            self.check_unread(part + 1);
        }
        Ok(())
    }

    fn check_unread(&self, sent: usize) {
        let read = self.replica.scene.record().calls[self.number].updates.get(&self.replica.node).copied();
        let unread = sent.saturating_sub(read.unwrap_or(0)) * self.call.handler.reply_size;
        if unread > MAX_UNREAD && self.call.options.mailbox.is_none() {
            self.violation("G6 unread replies are bounded", &format!("{unread} bytes are unread"));
        }
    }

    fn done(&self, part: usize) -> Done {
        let padding = padding(self.call.handler.reply_size);
        Done { call: self.number as u64, node: self.replica.node, part: part as u64, padding }
    }

    fn pass_turn(&self) {
        let now = self.replica.scene.record().now();
        self.update(|run| run.passed_turn = run.passed_turn.or(Some(now)));
    }

    fn update(&self, change: impl FnOnce(&mut Run)) {
        change(&mut self.replica.scene.record().runs[self.run]);
    }

    fn violation(&self, rule: &'static str, how: &str) {
        self.replica
            .scene
            .violation(rule, format_args!("call {} at node {}: {how}", self.number, self.replica.node));
    }
}

impl Drop for Handling<'_> {
    fn drop(&mut self) {
        self.pass_turn();
        let now = self.replica.scene.record().now();
        self.update(|run| run.ended = Some(now));
    }
}

impl Log for Replica {
    async fn add_one(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status> {
        self.answer(ctx, &work).await
    }

    async fn set_one(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status> {
        self.answer(ctx, &work).await
    }

    async fn add(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status> {
        self.answer(ctx, &work).await
    }

    async fn set(&self, ctx: &ServerContext, work: Work) -> Result<Done, Status> {
        self.answer(ctx, &work).await
    }

    async fn hint(&self, ctx: &ServerContext, work: Work) {
        let _ = self.answer(ctx, &work).await;
    }

    async fn spread(&self, ctx: &ServerContext, work: Work) {
        let _ = self.answer(ctx, &work).await;
    }

    async fn scan(&self, ctx: &ServerContext, work: Work, updates: Updates<Done>) -> Result<(), Status> {
        let handling = self.start(ctx, &work);
        handling.run(handling.send_updates(updates)).await
    }

    async fn put_one(&self, ctx: &ServerContext, chunks: Requests<Work>) -> Result<Done, Status> {
        self.receive(ctx, chunks).await
    }

    async fn put(&self, ctx: &ServerContext, chunks: Requests<Work>) -> Result<Done, Status> {
        self.receive(ctx, chunks).await
    }
}
