//! The nodes and their faults.

use std::future::{pending, ready};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use gorums::testing::{Faults, Network, Traffic};
use gorums::{Requests, Server, ServerContext, ServerHandle, Status, Updates};
use tokio::sync::Mutex;
use tokio::time::sleep;

pub(crate) const CLIENT: &str = "client";
/// The node that rejects requests meant for the leader, which forces a failover to try another node.
pub(crate) const FOLLOWER: u32 = 1;
/// The nodes that suffer the faults. They have the lowest latency, so calls prefer them until the faults
/// begin.
pub(crate) const FAULTY: [u32; 2] = [2, 3];
pub(crate) const NODES: u32 = 5;

const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);
const FAR_ROUND_TRIP: Duration = Duration::from_millis(10);
const BITS_PER_SECOND: u64 = 1_000_000_000;
const HEALTHY_WORK: Duration = Duration::from_millis(5);
/// The time that a slow node takes per request. An overloaded node takes just as long, but handles only one
/// request at a time, so it cannot keep up with the offered load.
const SLOW_WORK: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// The node refuses connections.
    Down,
    /// All traffic is dropped in both directions.
    CutOff,
    Slow,
    Overloaded,
    /// The node rejects every stream, regardless of its token.
    RefusesTokens,
    /// The node answers pings, but its handlers hang until they are cancelled.
    Hangs,
    /// Like `Hangs`, except that the node still answers reads.
    DiskHangs,
}

impl Fault {
    pub(crate) const ALL: [Self; 7] = [
        Self::Down,
        Self::CutOff,
        Self::Slow,
        Self::Overloaded,
        Self::RefusesTokens,
        Self::Hangs,
        Self::DiskHangs,
    ];
}

#[gorums::service(package = "twin")]
pub(crate) trait Store {
    #[quorumcall(concurrent, idempotent)]
    async fn read(&self, ctx: &ServerContext, needs_leader: bool) -> Result<u64, Status>;
    #[quorumcall(concurrent)]
    async fn write(&self, ctx: &ServerContext, needs_leader: bool) -> Result<u64, Status>;
    /// Writes without releasing the turn, so that handlers run in order.
    #[quorumcall]
    async fn append(&self, ctx: &ServerContext) -> Result<u64, Status>;
    #[multicast]
    async fn note(&self, ctx: &ServerContext);
    #[quorumcall(stream)]
    async fn scan(&self, ctx: &ServerContext, rows: Updates<u64>) -> Result<(), Status>;
    #[quorumcall(upload)]
    async fn load(&self, ctx: &ServerContext, rows: Requests<u64>) -> Result<u64, Status>;
}

/// A running node.
pub(crate) struct Replica {
    state: Arc<State>,
    server: ServerHandle,
    link: Faults,
}

#[derive(Default)]
struct State {
    is_follower: bool,
    fault: OnceLock<Fault>,
    requests: AtomicU64,
    /// An overloaded node holds this lock while it handles a request.
    worker: Mutex<()>,
}

pub(crate) fn address(id: u32) -> String {
    format!("node{id}:1")
}

impl Replica {
    pub(crate) fn start(id: u32, network: &Network) -> Self {
        let state = Arc::new(State { is_follower: id == FOLLOWER, ..State::default() });
        let checked = state.clone();
        let check_token = move |_| {
            let refuses = checked.fault.get() == Some(&Fault::RefusesTokens);
            ready(if refuses { Err(Status::unauthenticated("unknown issuer")) } else { Ok(()) })
        };

        let builder =
            Server::builder().add_service(StoreServer::from_arc(state.clone())).on_connect(check_token);
        let bound = builder.with_incoming(network.listen(address(id)));
        let server = bound.handle();

        let link = network.between(CLIENT, &address(id));
        link.set_link(if FAULTY.contains(&id) { NEAR_ROUND_TRIP } else { FAR_ROUND_TRIP }, BITS_PER_SECOND);

        tokio::spawn(bound.serve());
        Self { state, server, link }
    }

    /// Injects a permanent fault.
    pub(crate) async fn fail(&self, fault: Fault) {
        self.state.fault.set(fault).expect("a node gets one fault");
        match fault {
            Fault::Down => self.server.abort().await,
            Fault::CutOff => self.link.set_both(Traffic::Drop),
            // Reset the link, because a stream that is already open would not have its token checked again.
            Fault::RefusesTokens => self.link.reset(),
            Fault::Slow | Fault::Overloaded | Fault::Hangs | Fault::DiskHangs => {}
        }
    }

    pub(crate) fn requests(&self) -> u64 {
        self.state.requests.load(Relaxed)
    }
}

#[derive(PartialEq)]
enum Access {
    Read,
    Write,
}

impl State {
    async fn handle(&self, ctx: &ServerContext, access: Access, needs_leader: bool) -> Result<u64, Status> {
        self.requests.fetch_add(1, Relaxed);
        if needs_leader && self.is_follower {
            return Err(Status::failed_precondition("not the leader"));
        }

        if self.fault.get() == Some(&Fault::Overloaded) {
            // An overloaded node keeps working on abandoned requests, so only admission control keeps its
            // queue short.
            let _worker = self.worker.lock().await;
            sleep(SLOW_WORK).await;
            return Ok(0);
        }

        let work = async {
            match self.fault.get() {
                Some(Fault::Hangs) => pending().await,
                Some(Fault::DiskHangs) if access == Access::Write => pending().await,
                Some(Fault::Slow) => sleep(SLOW_WORK).await,
                _ => sleep(HEALTHY_WORK).await,
            }
        };
        tokio::select! {
            biased;
            () = work => Ok(0),
            () = ctx.cancelled() => Err(Status::cancelled("the caller has given up")),
        }
    }
}

impl Store for State {
    async fn read(&self, ctx: &ServerContext, needs_leader: bool) -> Result<u64, Status> {
        self.handle(ctx, Access::Read, needs_leader).await
    }

    async fn write(&self, ctx: &ServerContext, needs_leader: bool) -> Result<u64, Status> {
        self.handle(ctx, Access::Write, needs_leader).await
    }

    async fn append(&self, ctx: &ServerContext) -> Result<u64, Status> {
        self.handle(ctx, Access::Write, false).await
    }

    async fn note(&self, ctx: &ServerContext) {
        let _ = self.handle(ctx, Access::Write, false).await;
    }

    async fn scan(&self, ctx: &ServerContext, mut rows: Updates<u64>) -> Result<(), Status> {
        ctx.release();
        rows.send(self.handle(ctx, Access::Read, false).await?).await
    }

    async fn load(&self, ctx: &ServerContext, mut rows: Requests<u64>) -> Result<u64, Status> {
        while rows.message().await?.is_some() {}
        self.handle(ctx, Access::Write, false).await
    }
}
