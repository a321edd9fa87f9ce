//! The task that follows leadership changes. It runs the fence when this node becomes the leader, and then
//! keeps extending the window. Errors are handled as follows:
//!
//! | error | during the fence | during an extension |
//! |---|---|---|
//! | transient | retry after 25 ms to 250 ms, for as long as this node leads | keep serving the current window, and retry |
//! | not the leader, or fenced | stop serving, and keep watching leadership | the same |
//! | permanent | stop serving permanently, and notify subscribers | the same |
//!
//! The task ends only when the node shuts down or after a permanent error.
//!
//! Giving up on the fence would leave a healthy cluster without an oracle. If extensions keep failing, calls
//! return `Exhausted` once the window is used up. The fence starts above the mark because every timestamp in
//! the mark's millisecond may have been granted.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use raft::Leadership;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::allocator::Allocator;
use crate::clock::Clock;
use crate::mark::Mark;
use crate::metrics::Meters;
use crate::store::{MarkStore, Trouble, hint};
use crate::timestamp::MAX_PHYSICAL;

/// The delay after the first failed attempt. It doubles after each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// The number of failed fence attempts before the first warning is logged.
const FIRST_WARNING: u64 = 8;
/// The number of failed fence attempts between later warnings.
const WARNING_EVERY: u64 = 20;
/// The longest time between two readings of the clock, which may jump at any moment.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long to wait before retrying when the store rejects this node, but Raft still reports it as the
/// leader.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// A bug that can be injected on purpose, to check that the stress test detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A new leader grants timestamps that an earlier leader may already have granted.
    BelowTheFloor,
}

/// How far ahead of the clock each extension reserves timestamps. It is the same in every cluster, because a
/// recovery relies on it to skip the marks that its directory has missed.
pub const RESERVE: Duration = Duration::from_secs(3);

/// Options for an [`Oracle`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The length of the initial window that the fence reserves. Defaults to 1 s.
    pub failover_advance: Duration,
    /// How far timestamps may be ahead of the clock before calls are rejected. Defaults to 60 s. A
    /// [`TsoNode`](crate::TsoNode) applies this limit only if no other node can confirm its clock.
    pub max_ahead: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self { failover_advance: Duration::from_secs(1), max_ahead: Duration::from_secs(60) }
    }
}

impl Options {
    /// Returns how little of the window may remain before the oracle extends it.
    fn extension_threshold(&self) -> Duration {
        RESERVE.min(self.failover_advance) / 2
    }
}

/// The reason why an oracle stopped permanently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the oracle has stopped: {0}")]
pub struct Poison(pub String);

/// Reserves windows of timestamps in the log, and hands them to an [`Allocator`].
///
/// When the node becomes the leader, the oracle runs the *fence*:
///
/// 1. Stop serving, and wait for any write to the mark that is still in flight.
/// 2. Read the mark with a linearizable read.
/// 3. Raise the mark to `floor + failover_advance`, where `floor = max(mark + 1, now)`.
/// 4. Serve timestamps starting at `floor`.
///
/// This is safe because no earlier leader has granted timestamps beyond the mark that was read, and none can
/// raise the mark any more.
#[derive(Debug)]
pub struct Oracle<S, C> {
    store: Arc<S>,
    clock: Arc<C>,
    allocator: Arc<Allocator>,
    options: Options,
    meters: Meters,
    defect: Option<Defect>,
    /// The task that is raising the mark. It keeps running if the future that awaits it is dropped.
    raising: Option<JoinHandle<Result<(), Trouble>>>,
}

impl<S: MarkStore, C: Clock> Oracle<S, C> {
    /// Creates an oracle, which does nothing until you call [`run`](Self::run).
    pub fn new(store: S, clock: Arc<C>, allocator: Arc<Allocator>, options: Options) -> Self {
        let store = Arc::new(store);
        let meters = Meters::default();
        Self { store, clock, allocator, options, meters, defect: None, raising: None }
    }

    pub(crate) fn with(mut self, meters: Meters, defect: Option<Defect>) -> Self {
        self.meters = meters;
        self.defect = defect;
        self
    }

    /// Follows leadership changes until the channel closes, which happens when the node shuts down. The
    /// allocator stops serving when this future completes or is dropped.
    ///
    /// # Errors
    ///
    /// Fails after an unrecoverable error, which also poisons the allocator.
    pub async fn run(mut self, mut leadership: watch::Receiver<Leadership>) -> Result<(), Poison> {
        let _idle = DropGuard::new(self.allocator.clone(), |allocator| allocator.idle(None));
        loop {
            let current = leadership.borrow_and_update().clone();
            let Leadership::Leading { term, .. } = current else {
                self.allocator.idle(current.other().map(|(_, leader)| hint(leader)));
                if leadership.changed().await.is_err() {
                    return Ok(());
                }
                continue;
            };

            let trouble = tokio::select! {
                biased;
                changed = leadership.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return Ok(()),
                },
                trouble = self.lead(term) => trouble,
            };

            tracing::info!("not serving: {trouble:?}");
            match trouble {
                Trouble::Permanent(reason) => {
                    self.allocator.poison(&reason);
                    tracing::error!("permanently stopped serving: {reason}");
                    return Err(Poison(reason));
                }
                Trouble::NotLeader(leader) => self.allocator.idle(leader),
                Trouble::Fenced(_) | Trouble::Transient(_) => self.allocator.idle(None),
            }

            // The store detected the loss of leadership before `leadership` did, so expect a change on that
            // channel soon.
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return Ok(()) },
                () = sleep(RECHECK_DELAY) => {}
            }
        }
    }

    /// Serves as the leader of `term` until a non-transient error occurs.
    async fn lead(&mut self, term: u64) -> Trouble {
        self.allocator.idle(None);
        if let Err(trouble) = self.fence(term).await {
            return trouble;
        }
        self.extend(term).await
    }

    /// Runs the fence, retrying after transient errors.
    async fn fence(&mut self, term: u64) -> Result<(), Trouble> {
        let mut backoff = INITIAL_BACKOFF;
        for attempt in 1_u64.. {
            match self.try_fence(term).await {
                Err(Trouble::Transient(reason)) => {
                    self.meters.transient.inc();
                    if attempt >= FIRST_WARNING && (attempt - FIRST_WARNING).is_multiple_of(WARNING_EVERY) {
                        tracing::warn!(
                            "cannot establish the fence for term {term} after {attempt} attempts: {reason}"
                        );
                    }
                }
                done => return done,
            }

            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
        Ok(())
    }

    /// Makes one attempt at the fence.
    async fn try_fence(&mut self, term: u64) -> Result<(), Trouble> {
        self.drain().await;
        let prior = self.store.load().await?;
        if let Some(prior) = prior.filter(|prior| prior.epoch > term) {
            return Err(Trouble::Fenced(prior.epoch));
        }

        // Safety depends on the `+ 1`: every timestamp in the mark's millisecond may have been granted.
        let above = prior.map_or(0, |prior| prior.physical + 1);
        let floor = above.max(self.clock.now_ms());
        let ahead = Duration::from_millis(floor.saturating_sub(self.clock.now_ms()));
        if ahead > self.options.max_ahead {
            tracing::warn!(
                "the high-water mark is {ahead:?} ahead of the clock, so timestamps will not reflect the \
                 real time"
            );
        }

        let mark = mark_ahead(term, floor, self.options.failover_advance)?;
        self.raise(mark).await?;
        self.meters.fences.inc();

        match self.defect {
            Some(Defect::BelowTheFloor) => self.allocator.serve_below(term, floor, mark.physical),
            None => self.allocator.serve(term, floor, mark.physical),
        }
        tracing::info!("serving in term {term}, starting at {floor} ms");
        Ok(())
    }

    /// Keeps extending the window before it runs out, until a non-transient error occurs.
    async fn extend(&mut self, term: u64) -> Trouble {
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let Some((next, end)) = self.allocator.bounds() else {
                return Trouble::Permanent(
                    "the fence is established, but there is no timestamp window to extend".into(),
                );
            };

            let now = self.clock.now_ms().max(next.physical());
            let remaining = Duration::from_millis(end.physical().saturating_sub(now));
            let threshold = self.options.extension_threshold();
            if remaining > threshold {
                sleep(remaining.saturating_sub(threshold).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
                continue;
            }

            let raised = match mark_ahead(term, now, RESERVE) {
                Ok(mark) => self.raise(mark).await.map(|()| mark),
                Err(trouble) => Err(trouble),
            };
            match raised {
                Ok(mark) => {
                    self.meters.extensions.inc();
                    self.allocator.extend(term, mark.physical);
                    backoff = INITIAL_BACKOFF;
                }
                Err(Trouble::Transient(reason)) => {
                    self.meters.transient.inc();
                    tracing::debug!("cannot extend the timestamp window: {reason}");
                    sleep(backoff).await;
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                }
                Err(trouble) => return trouble,
            }
        }
    }

    async fn raise(&mut self, mark: Mark) -> Result<(), Trouble> {
        let store = self.store.clone();
        let raising = self.raising.insert(tokio::spawn(async move { store.persist(mark).await }));
        let raised = raising.await;
        self.raising = None;
        raised.unwrap_or_else(|panic| {
            Err(Trouble::Permanent(format!("panicked while raising the high-water mark: {panic}")))
        })
    }

    /// Waits for any abandoned write of the mark to finish, so that the write cannot take effect after the
    /// mark has been read.
    async fn drain(&mut self) {
        if let Some(raising) = &mut self.raising {
            // The result can be ignored, because the mark is read next.
            let _ = raising.await;
            self.raising = None;
        }
    }
}

/// Returns a mark for `epoch` at the time `from + ahead`, where `from` is in milliseconds.
fn mark_ahead(epoch: u64, from: u64, ahead: Duration) -> Result<Mark, Trouble> {
    let physical = from.checked_add(ahead.as_millis() as u64).filter(|physical| *physical < MAX_PHYSICAL);
    let physical = physical.ok_or_else(|| Trouble::Permanent(format!("time {from} ms is out of range")))?;
    Ok(Mark { epoch, physical })
}
