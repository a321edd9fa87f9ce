//! Tests the fence and window extensions, using a scripted store and a paused clock.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::Leadership;
use raft::proto::LeaderHint;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tso::{Allocator, Clock, Error, Mark, MarkStore, Options, Oracle, Phase, Poison, Trouble};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// A mark store whose loads and persists fail according to a script.
#[derive(Clone, Default)]
struct ScriptedStore(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    mark: Option<Mark>,
    loads: VecDeque<Trouble>,
    persists: VecDeque<Trouble>,
    /// An error that every persist returns once `persists` is empty.
    latched: Option<Trouble>,
    persisted: usize,
    latency: Duration,
}

impl ScriptedStore {
    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    fn persisted(&self) -> usize {
        self.with(|state| state.persisted)
    }
}

impl MarkStore for ScriptedStore {
    async fn load(&self) -> Result<Option<Mark>, Trouble> {
        self.with(|state| state.loads.pop_front().map_or(Ok(state.mark), Err))
    }

    async fn persist(&self, mark: Mark) -> Result<(), Trouble> {
        let latency = self.with(|state| {
            state.persisted += 1;
            state.latency
        });
        sleep(latency).await;
        self.with(|state| {
            if let Some(trouble) = state.persists.pop_front().or(state.latched.clone()) {
                return Err(trouble);
            }
            state.mark = Some(mark);
            Ok(())
        })
    }
}

/// A clock that moves only when the test sets it.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now_ms(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

struct Fixture {
    store: ScriptedStore,
    clock: Arc<ManualClock>,
    allocator: Arc<Allocator>,
    leadership: watch::Sender<Leadership>,
    oracle: JoinHandle<Result<(), Poison>>,
    epochs: u64,
}

impl Fixture {
    fn new(options: Options) -> Self {
        let store = ScriptedStore::default();
        let clock = Arc::new(ManualClock::default());
        clock.0.store(1_000, Relaxed);

        let allocator = Arc::new(Allocator::new(options.max_ahead));
        let (leadership, stream) = watch::channel(Leadership::Following { leader: None, term: 0 });
        let oracle = Oracle::new(store.clone(), clock.clone(), allocator.clone(), options);
        let oracle = tokio::spawn(oracle.run(stream));

        Self { store, clock, allocator, leadership, oracle, epochs: 0 }
    }

    fn lead(&mut self, term: u64) {
        self.epochs += 1;
        self.leadership.send_replace(Leadership::Leading { term, epoch: self.epochs });
    }

    fn follow(&self, node: u32, term: u64) {
        let leader = LeaderHint { node, address: format!("node-{node}:1"), term };
        self.leadership.send_replace(Leadership::Following { leader: Some(leader), term });
    }

    async fn until(&self, reached: impl FnMut(&Phase) -> bool) -> Phase {
        timeout(60 * SECOND, self.allocator.phase().wait_for(reached)).await.unwrap().unwrap().clone()
    }

    async fn serving(&self, term: u64) {
        self.until(|phase| *phase == Phase::Serving { epoch: term }).await;
    }

    fn grant(&self) -> Result<u64, Error> {
        self.allocator.grant(1, self.clock.now_ms()).map(|grant| grant.first.raw())
    }
}

fn transient() -> Trouble {
    Trouble::Transient("no leader yet".into())
}

#[tokio::test(start_paused = true)]
async fn fence_retries_transient_persist_errors() {
    for faults in [1, 10] {
        let mut fixture = Fixture::new(Options::default());
        fixture.store.with(|state| state.persists.extend(vec![transient(); faults]));

        fixture.lead(1);
        fixture.serving(1).await;

        assert_eq!(fixture.store.persisted(), faults + 1);
        fixture.grant().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn fence_retries_transient_load_errors() {
    for faults in [1, 10] {
        let mut fixture = Fixture::new(Options::default());
        fixture.store.with(|state| state.loads.extend(vec![transient(); faults]));

        fixture.lead(1);
        fixture.serving(1).await;

        assert_eq!(fixture.store.persisted(), 1);
        fixture.grant().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn failing_fence_retries_until_leadership_is_lost() {
    let mut fixture = Fixture::new(Options::default());
    fixture.store.with(|state| state.latched = Some(transient()));

    fixture.lead(1);
    sleep(10 * SECOND).await;
    assert!(fixture.store.persisted() > 30, "the fence should keep retrying: {}", fixture.store.persisted());
    assert!(matches!(fixture.grant(), Err(Error::NotServing { leader: None })));

    fixture.follow(2, 2);
    fixture.until(|phase| matches!(phase, Phase::Idle { leader: Some(leader) } if leader.node == 2)).await;
    let persisted = fixture.store.persisted();
    sleep(10 * SECOND).await;
    assert_eq!(fixture.store.persisted(), persisted, "a follower should not retry the fence");

    let error = fixture.grant().unwrap_err();
    assert!(matches!(error, Error::NotServing { leader: Some(hint) } if (hint.node, hint.epoch) == (2, 2)));
    assert!(!fixture.oracle.is_finished());
}

#[tokio::test(start_paused = true)]
async fn oracle_that_stepped_down_serves_after_next_election() {
    for trouble in [Trouble::NotLeader(None), Trouble::Fenced(7)] {
        let mut fixture = Fixture::new(Options::default());
        fixture.store.with(|state| state.persists.push_back(trouble));

        fixture.lead(1);
        sleep(100 * MS).await;
        assert_eq!(fixture.store.persisted(), 1, "the oracle should have stepped down");

        fixture.lead(8);
        fixture.serving(8).await;
        fixture.grant().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn fence_retries_after_not_leader_error_if_leadership_is_unchanged() {
    let mut fixture = Fixture::new(Options::default());
    fixture.store.with(|state| state.persists.push_back(Trouble::NotLeader(None)));

    fixture.lead(1);
    fixture.serving(1).await;
    assert_eq!(fixture.store.persisted(), 2);
}

#[tokio::test(start_paused = true)]
async fn permanent_error_poisons_oracle_and_notifies_waiters() {
    let mut fixture = Fixture::new(Options::default());
    fixture.store.with(|state| state.persists.push_back(Trouble::Permanent("the disk is gone".into())));
    let mut waiting = fixture.allocator.phase();
    let notified = tokio::spawn(async move {
        waiting.wait_for(|phase| matches!(phase, Phase::Poisoned { .. })).await.is_ok()
    });

    fixture.lead(1);
    assert!(timeout(SECOND, notified).await.unwrap().unwrap());
    assert_eq!(
        timeout(SECOND, &mut fixture.oracle).await.unwrap().unwrap(),
        Err(Poison("the disk is gone".into()))
    );
    assert!(matches!(fixture.grant(), Err(Error::Poisoned(_))));

    fixture.lead(2);
    sleep(SECOND).await;
    assert!(matches!(fixture.grant(), Err(Error::Poisoned(_))), "poisoning should be permanent");
}

#[tokio::test(start_paused = true)]
async fn new_leader_starts_above_previous_mark() {
    let mut fixture = Fixture::new(Options { failover_advance: Duration::ZERO, ..Options::default() });
    fixture.store.with(|state| state.mark = Some(Mark { epoch: 1, physical: 50_000 }));

    fixture.lead(2);
    fixture.serving(2).await;

    let highest_under_mark = (50_000 << 18) | ((1 << 18) - 1);
    assert!(fixture.grant().unwrap() > highest_under_mark);
}

#[tokio::test(start_paused = true)]
async fn timestamps_increase_across_leader_changes_with_store_errors() {
    let mut fixture = Fixture::new(Options::default());
    let mut last = 0;
    for cycle in 1..=4 {
        fixture.store.with(|state| {
            state.loads.push_back(transient());
            state.persists.extend([transient(), transient()]);
        });

        fixture.clock.0.fetch_add(cycle * 100, Relaxed);
        fixture.lead(2 * cycle);
        fixture.serving(2 * cycle).await;

        for _ in 0..100 {
            let next = fixture.grant().unwrap();
            assert!(next > last);
            last = next;
        }

        fixture.follow(2, 2 * cycle + 1);
        fixture.until(|phase| matches!(phase, Phase::Idle { .. })).await;
        assert!(fixture.grant().is_err());

        // Simulate the other leader raising the mark and granting timestamps up to it.
        let other_mark = fixture.store.with(|state| {
            let mark = state.mark.as_mut().unwrap();
            mark.epoch = 2 * cycle + 1;
            mark.physical += 500;
            mark.physical
        });
        last = last.max((other_mark << 18) | ((1 << 18) - 1));
    }
}

#[tokio::test(start_paused = true)]
async fn window_is_extended_before_it_is_exhausted() {
    let mut fixture = Fixture::new(Options::default());
    fixture.lead(1);
    fixture.serving(1).await;

    for _ in 0..1_000 {
        sleep(10 * MS).await;
        fixture.clock.0.fetch_add(10, Relaxed);
        fixture.grant().unwrap();
    }

    let persisted = fixture.store.persisted();
    assert!((3..=6).contains(&persisted), "in 10 s, with a window of 3 s: {persisted}");
}

#[tokio::test(start_paused = true)]
async fn serves_rest_of_window_when_extension_fails() {
    let mut fixture = Fixture::new(Options::default());
    fixture.lead(1);
    fixture.serving(1).await;

    fixture.store.with(|state| state.latched = Some(transient()));
    sleep(SECOND).await;
    fixture.clock.0.store(2_000, Relaxed);
    fixture.grant().unwrap();

    fixture.clock.0.store(2_001, Relaxed);
    assert!(matches!(fixture.grant(), Err(Error::Exhausted)));

    fixture.store.with(|state| state.latched = None);
    sleep(SECOND).await;
    fixture.grant().unwrap();

    // If an extension finds another leader, the oracle steps down and passes on the hint.
    let leader = tso::proto::LeaderHint { node: 3, address: "c:1".into(), epoch: 9 };
    fixture.store.with(|state| state.latched = Some(Trouble::NotLeader(Some(leader.clone()))));
    fixture.clock.0.store(6_000, Relaxed);
    fixture.until(|phase| *phase == Phase::Idle { leader: Some(leader.clone()) }).await;
}

#[tokio::test(start_paused = true)]
async fn fence_waits_for_pending_persist_before_loading_mark() {
    let mut fixture = Fixture::new(Options::default());
    fixture.store.with(|state| state.latency = 500 * MS);
    fixture.lead(1);
    sleep(10 * MS).await;

    // The node loses and regains leadership while its first fence is still raising the mark.
    fixture.lead(2);
    sleep(100 * MS).await;
    assert_eq!(fixture.store.persisted(), 1);

    fixture.serving(2).await;
    assert_eq!(fixture.store.persisted(), 2);
    let first = fixture.grant().unwrap();
    assert!(first >> 18 > 2_000, "timestamps must start above the first fence's mark: {}", first >> 18);
}

#[tokio::test(start_paused = true)]
async fn timestamps_do_not_decrease_when_clock_steps_back() {
    let mut fixture = Fixture::new(Options::default());
    fixture.clock.0.store(100_000, Relaxed);
    fixture.lead(1);
    fixture.serving(1).await;
    let before = fixture.grant().unwrap();

    fixture.clock.0.store(70_000, Relaxed);
    assert!(fixture.grant().unwrap() > before);

    fixture.clock.0.store(30_000, Relaxed);
    assert!(matches!(fixture.grant(), Err(Error::ClockBehind { .. })));

    sleep(SECOND).await;
    fixture.clock.0.store(100_001, Relaxed);
    assert!(fixture.grant().unwrap() > before);
    assert!(!fixture.oracle.is_finished());
}

#[tokio::test(start_paused = true)]
async fn serving_stops_when_oracle_task_ends() {
    let mut fixture = Fixture::new(Options::default());
    fixture.lead(1);
    fixture.serving(1).await;

    fixture.oracle.abort();
    fixture.until(|phase| matches!(phase, Phase::Idle { .. })).await;
    assert!(fixture.grant().is_err());

    let mut other = Fixture::new(Options::default());
    other.lead(1);
    other.serving(1).await;
    drop(other.leadership);
    assert_eq!(
        timeout(SECOND, other.oracle).await.unwrap().unwrap(),
        Ok(()),
        "the oracle should exit cleanly when its node shuts down"
    );
}
