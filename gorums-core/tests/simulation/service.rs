//! A service whose handlers follow the plan and record what they do.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::poll_immediate;
use gorums::testing::catalog::{CallKind, ConfigurationSetting};
use gorums::testing::sim;
use gorums::{
    Code, Configuration, MetadataMap, Methods, NodeError, Requests, ServerContext, Service, ServiceError,
    Status, Updates,
};
use tokio::time::sleep;

use crate::MIB;
use crate::builders::{DEFAULT_OPTION, TENANT, TRACE};
use crate::messages::{Done, Refusal, Work, padding};
use crate::nested::{self, PROMPT_LIMIT};
use crate::oracle::{LIMIT_IGNORED, NOT_EQUAL};
use crate::plan::Feature;
use crate::plan::call::{Call, Caller, Outcome, Shape};
use crate::record::{Run, Scenario, parse_stream_name};

/// The metadata key that carries the call number.
pub const CALL_NUMBER: &str = "call";
/// The metadata key that carries padding.
pub const METADATA_PADDING: &str = "padding";
/// The status codes that handlers use to reject requests. A two-way call cannot get these codes from any
/// other source.
pub const REFUSALS: [Code; 2] = [Code::FailedPrecondition, Code::Aborted];
/// The maximum number of unread reply bytes. A streaming handler may run 16 MiB ahead of its reader, plus one
/// message.
const MAX_UNREAD: usize = 21 * MIB;

/// Returns the number of the call that a request belongs to.
pub fn number_of(metadata: &MetadataMap, work: &Work) -> usize {
    metadata.get(CALL_NUMBER).map_or(work.call as usize, |number| number.to_str().unwrap().parse().unwrap())
}

pub struct Replica {
    node: u32,
    scenario: Arc<Scenario>,
    peers: Configuration,
    lock: tokio::sync::Mutex<()>,
    /// The number of running handlers for each method.
    running: Mutex<BTreeMap<&'static str, usize>>,
}

impl Service for Replica {
    const NAME: &'static str = "simulation.Log";

    fn register(self, methods: &mut Methods) {
        let this = Arc::new(self);
        let swarm = &this.scenario.plan.swarm;
        let log = swarm.codec.methods();
        let drawn = |name| if swarm.parallel.contains(&name) { swarm.codec.parallel_methods() } else { log };

        for method in [
            &drawn(log.add_one.name()).add_one,
            &drawn(log.set_one.name()).set_one,
            &drawn(log.add.name()).add,
            &drawn(log.set.name()).set,
        ] {
            methods.two_way(method, &this, async |this, ctx, work| this.answer(&ctx, &work).await);
        }
        for method in [&drawn(log.hint.name()).hint, &drawn(log.spread.name()).spread] {
            methods.one_way(method, &this, async |this, ctx, work| drop(this.answer(&ctx, &work).await));
        }
        for method in [&drawn(log.put_one.name()).put_one, &drawn(log.put.name()).put] {
            methods.upload(method, &this, async |this, ctx, chunks| this.receive(&ctx, chunks).await);
        }
        methods.streaming(&drawn(log.scan.name()).scan, &this, async |this, ctx, work, updates| {
            let handler = this.start(&ctx, &work);
            handler.check_padding(&work);
            handler.run(handler.send_updates(updates)).await
        });
    }
}

/// A running handler. Dropping it records that the handler has ended.
struct RunningHandler<'a> {
    replica: &'a Replica,
    ctx: &'a ServerContext,
    number: usize,
    call: &'a Call,
    run: usize,
}

impl Replica {
    pub fn new(node: u32, scenario: &Arc<Scenario>, peers: Configuration) -> Self {
        Self {
            node,
            scenario: scenario.clone(),
            peers,
            lock: tokio::sync::Mutex::default(),
            running: Mutex::default(),
        }
    }

    fn start<'a>(&'a self, ctx: &'a ServerContext, work: &Work) -> RunningHandler<'a> {
        let number = number_of(ctx.metadata(), work);
        sim::note(format_args!("handles call {number}"));

        let mut record = self.scenario.record();
        let started = record.now();
        let run = record.runs.len();
        record.calls[number].runs.push(run);
        record.runs.push(Run {
            call: number,
            node: self.node,
            stream: parse_stream_name(&nested::stream_name(ctx)),
            started,
            deadline: ctx.remaining().map(|remaining| started.time + remaining),
            is_parallel: self.scenario.plan.swarm.parallel.contains(&ctx.method()),
            passed_turn: None,
            cancelled: None,
            ended: None,
            has_effect: false,
            completed: None,
        });
        drop(record);

        let handler =
            RunningHandler { replica: self, ctx, number, call: &self.scenario.plan.calls[number], run };
        handler.count_as_running();
        handler.check_metadata();
        handler
    }

    async fn answer(&self, ctx: &ServerContext, work: &Work) -> Result<Done, Status> {
        let handler = self.start(ctx, work);
        handler.check_padding(work);

        let work = async {
            handler.update(|run| run.has_effect = true);
            handler.pause().await?;
            Ok(handler.done(0))
        };
        handler.run(work).await
    }

    async fn receive(&self, ctx: &ServerContext, chunks: Requests<Work>) -> Result<Done, Status> {
        let handler = self.start(ctx, &Work::default());
        let work = async {
            let read = handler.read_chunks(chunks).await;
            // Chunks that arrive during this delay are never read.
            if !handler.call.handler.flush.is_zero() {
                sleep(handler.call.handler.flush).await;
            }
            read.map(|()| handler.done(0))
        };
        handler.run(work).await
    }
}

impl RunningHandler<'_> {
    /// Runs `work` along with the rest of the planned handler behavior.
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
            let now = self.replica.scenario.record().now();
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
            self.replica.scenario.record().runs_of(self.number).filter(|run| run.node == node).count() == 1;

        match self.call.handler.outcome {
            Outcome::Refuses => Err(self.refusal(false)),
            Outcome::IsBusyOnce if is_first => Err(self.refusal(true)),
            Outcome::Panics => {
                self.update(|run| run.has_effect = true);
                if self.call.handler.nested.is_some() {
                    sim::reached("a handler propagated an error after an effect");
                    let peer = &self.replica.peers.nodes()[0];
                    return Err(NodeError::from_status(peer, Status::unavailable("told to fail")).into());
                }

                sim::reached("a handler panicked");
                std::panic::resume_unwind(Box::new("told to panic"))
            }
            Outcome::Succeeds | Outcome::IsBusyOnce => Ok(()),
        }
    }

    fn refusal(&self, is_busy: bool) -> Status {
        let refusal = Refusal { call: self.number as u64, is_busy };
        if self.replica.scenario.plan.swarm.has(Feature::TypedErrors) {
            refusal.to_status()
        } else {
            Status::new(refusal.code(), refusal.to_string())
        }
    }

    async fn call_others(&self) {
        let scenario = &self.replica.scenario;
        let report = |(rule, how): nested::Violation| self.violation(rule, &how);
        if let Some(call) = self.call.handler.nested {
            nested::call_nodes(scenario, self.ctx, &self.replica.peers, call).await.unwrap_or_else(report);
        }
        if self.call.handler.calls_back {
            nested::call_back(&scenario.plan, self.ctx).await.unwrap_or_else(report);
        }
    }

    fn count_as_running(&self) {
        let mut running = self.replica.running.lock().unwrap();
        let count = *running.entry(self.ctx.method()).and_modify(|count| *count += 1).or_insert(1);
        let Some(limit) = self.replica.scenario.plan.swarm.limits.handlers_per_method else { return };
        sim::count("a method had all of its handlers", (count == limit).into());
        if count > limit {
            self.violation(LIMIT_IGNORED, &format!("it is handler {count} of {limit}"));
        }
    }

    /// Checks that the metadata from both the call and its configuration arrived, and is within the size
    /// limit.
    fn check_metadata(&self) {
        let limits = &self.replica.scenario.plan.swarm.limits;
        let metadata = self.ctx.metadata();
        let size = metadata.get(METADATA_PADDING).map_or(0, gorums::MetadataValue::len);

        let is_equal = size == self.call.options.metadata_size
            && limits.clients_have(ConfigurationSetting::Metadata)
                == self.ctx.connection_metadata().contains_key(TENANT)
            && limits.clients_have(ConfigurationSetting::CallOptions)
                == metadata.contains_key(DEFAULT_OPTION)
            && limits.clients_have(ConfigurationSetting::Propagator) == metadata.contains_key(TRACE);
        if !is_equal {
            self.violation(NOT_EQUAL, &format!("its metadata is {metadata:?}"));
        }

        if size > limits.metadata {
            self.violation(LIMIT_IGNORED, &format!("its metadata has {size} bytes"));
        }
    }

    /// Checks that a request or chunk arrived intact and is within the size limit.
    fn check_padding(&self, work: &Work) {
        let swarm = &self.replica.scenario.plan.swarm;
        let too_long_from = self.call.source().and_then(|source| source.too_long_from);
        let is_too_long = too_long_from.is_some_and(|from| work.part as usize >= from);
        let size = if is_too_long { swarm.limits.server_message + 1 } else { self.call.size };

        if work.padding != padding(size) {
            self.violation(NOT_EQUAL, &format!("part {} has other bytes", work.part));
        }
        if swarm.codec.wire_len(size) > swarm.limits.message() {
            self.violation(LIMIT_IGNORED, &format!("part {} has {size} bytes", work.part));
        }
    }

    /// Simulates one unit of work.
    async fn pause(&self) -> Result<(), Status> {
        let slow_disk = self.replica.scenario.record().slow_disks.get(&self.replica.node).copied();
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
            sim::count("a node got its own chunk", source.is_scattered.into());
            if chunk.node != if source.is_scattered { self.replica.node } else { 0 } {
                self.violation(NOT_EQUAL, &format!("chunk {part} is that of node {}", chunk.node));
            }
            self.check_padding(&chunk);

            self.update(|run| run.has_effect = true);
            self.pause().await?;
        }

        self.update(|run| run.has_effect = true);
        Ok(())
    }

    /// Checks that a chunk is not delayed by other requests once the caller has passed it to gorums.
    fn check_chunk_was_prompt(&self, part: usize, waits_since: Duration) {
        let offered = self.replica.scenario.record().calls[self.number].chunks_offered.get(part).copied();
        let waited = offered.map(|offered| sim::elapsed().saturating_sub(offered.max(waits_since)));

        // A large upload to multiple nodes is limited by the slowest node.
        let waits_for_others = self.call.kind == CallKind::QuorumUpload && self.call.size > 100;
        let is_judged =
            self.replica.scenario.plan.is_prompt() && self.call.caller == Caller::Waits && !waits_for_others;
        if is_judged && waited.is_some_and(|waited| waited > PROMPT_LIMIT) {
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
        let read = self.replica.scenario.record().calls[self.number].updates.get(&self.replica.node).copied();
        // Count the size on the wire, because replies are decompressed only when they are read.
        let size = self.replica.scenario.plan.swarm.codec.wire_len(self.call.handler.reply_size);
        let unread = sent.saturating_sub(read.unwrap_or(0)) * size;
        if unread > MAX_UNREAD && self.call.options.mailbox.is_none() {
            self.violation("G6 unread replies are bounded", &format!("{unread} bytes are unread"));
        }
    }

    fn done(&self, part: usize) -> Done {
        let padding = padding(self.call.handler.reply_size);
        Done { call: self.number as u64, node: self.replica.node, part: part as u64, padding }
    }

    fn pass_turn(&self) {
        let now = self.replica.scenario.record().now();
        self.update(|run| run.passed_turn = run.passed_turn.or(Some(now)));
    }

    fn update(&self, change: impl FnOnce(&mut Run)) {
        change(&mut self.replica.scenario.record().runs[self.run]);
    }

    fn violation(&self, rule: &'static str, how: &str) {
        self.replica
            .scenario
            .violation(rule, format_args!("call {} at node {}: {how}", self.number, self.replica.node));
    }
}

impl Drop for RunningHandler<'_> {
    fn drop(&mut self) {
        self.pass_turn();
        self.replica.running.lock().unwrap().entry(self.ctx.method()).and_modify(|count| *count -= 1);
        let now = self.replica.scenario.record().now();
        self.update(|run| run.ended = Some(now));
    }
}
