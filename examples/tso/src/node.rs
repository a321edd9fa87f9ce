//! The oracle in a Raft node.

mod service;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use gorums::{ConfigurationBuilder, ServerBuilder};
use raft::Storage;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::allocator::{Allocator, Grant, Phase};
use crate::clock::{Clock, SystemClock};
use crate::error::Error;
use crate::faults::{FaultsService, FaultyStore};
use crate::mark::MarkMachine;
use crate::metrics::Meters;
use crate::node::service::TsoService;
use crate::oracle::{Defect, Options, Oracle};
use crate::proto::{ClocksServer, FaultsServer, TsoServer};
use crate::shared_clock::{ClocksService, ComparingStore, Connect, SharedClock};
use crate::store::RaftStore;
use crate::timestamp::Timestamp;

/// How long one access to the mark may take, before it is tried again.
const ACCESS: Duration = Duration::from_secs(1);

/// A node of the cluster that serves timestamps while it leads. Handles are cheap to clone.
#[derive(Clone, Debug)]
pub struct TsoNode {
    raft: raft::Node,
    allocator: Arc<Allocator>,
    clock: Arc<SharedClock>,
    /// The clock that faults shift.
    system_clock: Arc<SystemClock>,
    max_ahead: Duration,
    failures: Arc<AtomicU32>,
    meters: Meters,
    oracle: AbortHandle,
}

impl TsoNode {
    /// Starts a node on what is in its storage: see [`raft::Node::start`].
    ///
    /// # Errors
    ///
    /// Those of the Raft node.
    pub async fn start(
        raft: raft::Options,
        storage: Storage,
        connect: impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + 'static,
        options: Options,
        defect: Option<Defect>,
    ) -> Result<Self, raft::Error> {
        let clock = Arc::new(SystemClock::default());
        let node = Self::start_with_clock(raft, storage, connect, options, defect, clock.clone()).await?;
        Ok(Self { system_clock: clock, ..node })
    }

    /// The same with another clock than the system's, as in a simulation.
    ///
    /// # Errors
    ///
    /// Those of the Raft node.
    pub async fn start_with_clock(
        raft: raft::Options,
        storage: Storage,
        connect: impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + 'static,
        options: Options,
        defect: Option<Defect>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, raft::Error> {
        let connect = Arc::new(connect);
        let of_raft = connect.clone();
        let raft = raft::Node::start(raft, storage, move |builder| of_raft(builder), MarkMachine).await?;
        Ok(Self::start_oracle(raft, connect, options, defect, clock))
    }

    /// Starts the oracle's tasks. This is neither generic nor async, so that only this crate compiles them.
    fn start_oracle(
        raft: raft::Node,
        connect: Connect,
        options: Options,
        defect: Option<Defect>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (clock, failures) =
            (Arc::new(SharedClock::new(clock, raft.clone(), connect)), Arc::<AtomicU32>::default());
        let watched = clock.clone();
        raft.on_leadership("clock", move |_| watched.clone().watch());
        let (max_ahead, meters) = (options.max_ahead, Meters::default());
        let allocator = Arc::new(Allocator::new(max_ahead));
        let reserve = options.window_ahead.max(options.failover_advance);
        let store =
            ComparingStore { store: RaftStore::new(raft.clone(), ACCESS), clock: clock.clone(), reserve };
        let store = FaultyStore { store, failures: failures.clone() };
        let oracle = Oracle::new(store, clock.clone(), allocator.clone(), options);
        let oracle = oracle.with(meters.clone(), defect).run(raft.leadership());
        let oracle = tokio::spawn(oracle).abort_handle();
        Self { raft, allocator, clock, system_clock: Arc::default(), max_ahead, failures, meters, oracle }
    }

    /// Offers the services of this node, those of the Raft node among them; and with `faults`, a service that orders faults,
    /// which is for tests.
    #[must_use]
    pub fn add_services(&self, server: ServerBuilder, certified: bool, faults: bool) -> ServerBuilder {
        let server = self.raft.add_services(server, certified);
        let server = server.add_service(TsoServer::new(TsoService(self.clone())));
        let server = server.add_service(ClocksServer::new(ClocksService(self.clock.clone())));
        if !faults {
            return server;
        }
        let (failures, clock) = (self.failures.clone(), self.system_clock.clone());
        server.add_service(FaultsServer::new(FaultsService { failures, clock }))
    }

    /// The Raft node.
    pub fn raft(&self) -> &raft::Node {
        &self.raft
    }

    /// Whether it serves, now and from now on.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.allocator.phase()
    }

    /// Grants so many timestamps.
    ///
    /// # Errors
    ///
    /// Those of [`Allocator::grant`]; and [`Error::NotServing`] also on a node that serves and is not confirmed at this very
    /// moment, as a process that was stopped and does not know yet that another one leads.
    /// [`Error::Poisoned`] also while files that keep the mark are gone.
    pub fn grant(&self, count: u32) -> Result<Grant, Error> {
        let granted = if self.raft.is_confirmed() {
            // If other clocks confirm the time, a mark that is far ahead is the trace of an earlier fault, and no reason to stop.
            let max_ahead = if self.clock.is_compared() { Duration::MAX } else { self.max_ahead };
            self.check_files()
                .and_then(|()| self.allocator.grant_within(count, self.clock.now_ms(), max_ahead))
        } else {
            let leader =
                self.raft.leadership().borrow().other().map(|(_, leader)| crate::store::hint(leader));
            Err(Error::NotServing { leader })
        };
        match &granted {
            Ok(_) => {
                self.raft.count_as_written();
                self.meters.calls.inc();
                self.meters.granted.inc_by(count.into());
            }
            Err(_) => drop(self.meters.refused.inc()),
        }
        granted
    }

    /// Whether calls get timestamps here: the fence is up, and neither the clock nor deleted files stop them.
    pub fn is_serving(&self) -> bool {
        self.is_fence_up() && self.refusal().is_none()
    }

    fn is_fence_up(&self) -> bool {
        matches!(*self.allocator.phase().borrow(), Phase::Serving { .. })
    }

    /// The error that calls get although the fence is up.
    pub(crate) fn refusal(&self) -> Option<Error> {
        if !self.is_fence_up() {
            return None;
        }
        self.check_files().err().or_else(|| self.clock_error())
    }

    /// Fails while a restart would lose the mark, so that the same timestamps could be granted again. The mark is still raised:
    /// the files may come back, or a new member may copy it.
    fn check_files(&self) -> Result<(), Error> {
        self.raft.check_files().map_err(Error::Poisoned)
    }

    /// The error that calls get because of the clock.
    fn clock_error(&self) -> Option<Error> {
        let ahead = self.ahead();
        (ahead > self.max_ahead && !self.clock.is_compared()).then_some(Error::ClockBehind { ahead })
    }

    /// How far the next timestamp is ahead of the clock.
    fn ahead(&self) -> Duration {
        let next = self.bounds().map_or(0, |(next, _)| next.physical());
        Duration::from_millis(next.saturating_sub(self.clock.now_ms()))
    }

    pub(crate) fn bounds(&self) -> Option<(Timestamp, Timestamp)> {
        self.allocator.bounds()
    }

    /// The metrics of the oracle, in the text format of `OpenMetrics`, without the end mark: those of the node follow.
    pub fn metrics(&self) -> String {
        self.meters.text(self.is_serving(), self.ahead())
    }

    /// Stops serving, and then the Raft node.
    pub async fn shutdown(&self) {
        self.oracle.abort();
        self.raft.shutdown().await;
    }
}
