//! A Tokio runtime with a paused clock that runs only on demand, one step at a time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeMetrics};
use tokio::time::{Instant, sleep_until};

/// A runtime's main future, or `None` once it has completed. Unlike a task, it need not be `Send`.
pub(super) type Main = Option<LocalBoxFuture<'static, ()>>;

/// The runtime of one host, or of the script and the links.
///
/// A step either runs tasks or advances the clock, but never both. This lets the scheduler advance all
/// runtimes in lockstep.
pub(super) struct Stepper {
    runtime: Runtime,
    metrics: RuntimeMetrics,
    signals: Arc<Signals>,
    main_waker: Waker,
    blocking: Arc<BlockingJobs>,
    /// The start of the simulation on Tokio's clock.
    origin: Instant,
    clock: Duration,
    /// Whether timers may have woken tasks since the tasks last ran.
    has_due_tasks: bool,
}

/// The order in which a runtime polls the tasks that it has woken itself, and those that other runtimes have.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TaskOrder {
    /// Tokio's default, which depends on how many steps the runtime has taken, even if they ran no task.
    Interleaved,
    /// The other runtimes' wakeups come first, so an idle step changes nothing.
    RemoteFirst,
}

impl Stepper {
    /// Creates a runtime with its clock at zero. `on_thread_start` runs on each thread that executes blocking
    /// jobs.
    #[cfg_attr(not(tokio_unstable), expect(unused_variables, reason = "stable Tokio takes no seed"))]
    pub(super) fn new(
        seed: u64,
        order: TaskOrder,
        on_thread_start: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        let signals = Arc::<Signals>::default();
        let blocking = Arc::<BlockingJobs>::default();

        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        if order == TaskOrder::RemoteFirst {
            builder.global_queue_interval(1);
        }
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        signals.install(&mut builder);
        blocking.install(&mut builder, on_thread_start);
        let runtime = builder.build().expect("building a runtime without I/O should not fail");

        let origin = {
            let _entered = runtime.enter();
            Instant::now()
        };
        signals.is_main_woken.store(true, SeqCst);
        let metrics = runtime.metrics();
        let main_waker = Waker::from(signals.clone());

        Self {
            runtime,
            metrics,
            signals,
            main_waker,
            blocking,
            origin,
            clock: Duration::ZERO,
            has_due_tasks: true,
        }
    }

    pub(super) fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    pub(super) fn clock(&self) -> Duration {
        self.clock
    }

    /// Returns whether another runtime has woken one of this runtime's tasks.
    pub(super) fn is_woken(&self) -> bool {
        self.signals.is_main_woken.load(SeqCst) || self.metrics.global_queue_depth() > 0
    }

    pub(super) fn has_due_tasks(&self) -> bool {
        self.has_due_tasks
    }

    /// Runs `main` and the tasks until all of them are idle. The clock does not advance.
    pub(super) fn run_until_idle(&mut self, main: &mut Main) {
        let signals = &self.signals;
        let main_waker = &self.main_waker;
        self.has_due_tasks = false;
        signals.step.lock().goal = Goal::Idle;

        self.runtime.block_on(poll_fn(|cx| {
            let reached = signals.poll_reached(cx);
            if reached.is_pending() && signals.is_main_woken.swap(false, SeqCst) {
                let mut cx = Context::from_waker(main_waker);
                main.take_if(|main| main.as_mut().poll(&mut cx).is_ready());
            }
            reached
        }));
    }

    /// Returns whether any blocking jobs are queued. While they are, only [`jump_to`](Self::jump_to) can
    /// advance the clock.
    pub(super) fn has_blocking_jobs(&self) -> bool {
        *self.blocking.phase.lock() == Phase::Held
    }

    /// Runs the queued blocking jobs, and returns whether there were any.
    pub(super) fn run_blocking_jobs(&mut self) -> bool {
        let has_run = self.blocking.run();
        self.has_due_tasks |= has_run;
        has_run
    }

    /// Advances the clock to the next timer, but not beyond `limit`. Tasks woken by the timer do not run yet.
    pub(super) fn advance_to_next_timer(&mut self, limit: Duration) {
        let signals = &self.signals;
        signals.step.lock().goal = Goal::LaterThan(self.origin + self.clock);
        let limit = self.origin + limit;

        let now = self.runtime.block_on(async {
            // This timer only keeps the clock from advancing past `limit`. It is `signals` that ends the
            // step.
            let mut limit = pin!(sleep_until(limit));
            let _ = limit.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            poll_fn(|cx| signals.poll_reached(cx)).await;
            Instant::now()
        });

        self.clock = now - self.origin;
        self.has_due_tasks = true;
    }

    /// Jumps the clock to `now`, skipping over any timers, as if the process had been suspended.
    pub(super) fn jump_to(&mut self, now: Duration) {
        if now > self.clock {
            let _entered = self.runtime.enter();
            // The first poll advances the clock. Polling further would only yield.
            tokio::time::advance(now.saturating_sub(self.clock)).now_or_never();
            self.clock = now;
        }

        // Tokio only fires due timers when it runs out of tasks, which would normally end the step. Extend
        // the step so that the woken tasks get to run.
        self.signals.step.lock().needs_another = true;
        self.has_due_tasks = true;
    }

    /// Drops `main` and all tasks.
    pub(super) fn shut_down(self, main: Main) {
        self.blocking.release();
        let _entered = self.runtime.enter();
        drop(main);
    }
}

impl Drop for Stepper {
    fn drop(&mut self) {
        self.blocking.release();
        // Break a reference cycle: the runtime holds the signals through its hooks, and this waker holds the
        // runtime.
        self.signals.step.lock().waker = None;
    }
}

/// Notifies `block_on` when a step is over, using Tokio's park and unpark hooks.
#[derive(Default)]
struct Signals {
    step: Mutex<Step>,
    is_main_woken: AtomicBool,
}

#[derive(Default)]
struct Step {
    goal: Goal,
    /// If set, the step continues past the next time the runtime goes idle.
    needs_another: bool,
    /// Wakes `block_on`, which is then polled before any task.
    waker: Option<Waker>,
}

/// The condition that ends the current step.
#[derive(Default)]
enum Goal {
    /// The step ends when no task can run.
    Idle,
    /// The step ends when the clock has advanced past this instant.
    LaterThan(Instant),
    #[default]
    Reached,
}

impl Signals {
    fn install(self: &Arc<Self>, builder: &mut Builder) {
        let signals = self.clone();
        builder.on_thread_park(move || {
            let mut step = signals.step.lock();
            if matches!(step.goal, Goal::Idle) {
                if !std::mem::take(&mut step.needs_another) {
                    step.goal = Goal::Reached;
                }
                // Waking also prevents the paused clock from auto-advancing.
                step.wake();
            }
        });

        let signals = self.clone();
        builder.on_thread_unpark(move || {
            let mut step = signals.step.lock();
            if matches!(step.goal, Goal::LaterThan(start) if Instant::now() > start) {
                step.goal = Goal::Reached;
                step.wake();
            }
        });
    }

    fn poll_reached(&self, cx: &Context<'_>) -> Poll<()> {
        let mut step = self.step.lock();
        step.waker.get_or_insert_with(|| cx.waker().clone());
        if matches!(step.goal, Goal::Reached) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Step {
    fn wake(&self) {
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }
}

/// The waker of the main future.
impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.is_main_woken.store(true, SeqCst);
        self.step.lock().wake();
    }
}

/// Holds back `spawn_blocking` jobs until no task can run, and then runs them while the tasks are suspended.
/// Otherwise, the jobs would race with the tasks, and runs would not be reproducible.
///
/// Tokio starts one thread for the first job. That thread waits here, runs all queued jobs in order, and
/// exits.
#[derive(Default)]
struct BlockingJobs {
    phase: Mutex<Phase>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    NoJobs,
    Held,
    Running,
    /// The runtime is shutting down, and is waiting for its blocking thread.
    Released,
}

impl BlockingJobs {
    fn install(self: &Arc<Self>, builder: &mut Builder, on_start: impl Fn() + Send + Sync + 'static) {
        builder.max_blocking_threads(1).thread_keep_alive(Duration::ZERO);

        // This is the only hook that Tokio calls on the spawning thread, before `spawn_blocking` returns.
        let jobs = self.clone();
        builder.thread_name_fn(move || {
            jobs.change(Phase::NoJobs, Phase::Held);
            "simulated blocking job".to_owned()
        });

        let jobs = self.clone();
        builder.on_thread_start(move || {
            jobs.wait_while(Phase::Held);
            on_start();
        });

        let jobs = self.clone();
        builder.on_thread_stop(move || {
            jobs.change(Phase::Running, Phase::NoJobs);
        });
    }

    /// Runs the held jobs, and returns whether there were any.
    fn run(&self) -> bool {
        let has_jobs = self.change(Phase::Held, Phase::Running);
        if has_jobs {
            self.wait_while(Phase::Running);
        }
        has_jobs
    }

    fn release(&self) {
        *self.phase.lock() = Phase::Released;
        self.changed.notify_all();
    }

    /// Changes the phase from `from` to `to`. Returns `false` if the current phase is not `from`.
    fn change(&self, from: Phase, to: Phase) -> bool {
        let mut phase = self.phase.lock();
        let applies = *phase == from;
        if applies {
            *phase = to;
            self.changed.notify_all();
        }
        applies
    }

    fn wait_while(&self, phase: Phase) {
        self.changed.wait_while(&mut self.phase.lock(), |current| *current == phase);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes some idle steps, and returns the order in which a local and a remote task then run.
    fn order_after(idle_steps: usize) -> Vec<&'static str> {
        let mut stepper = Stepper::new(1, TaskOrder::RemoteFirst, || {});
        for _ in 0..idle_steps {
            stepper.run_until_idle(&mut None);
        }

        let order = Arc::new(Mutex::new(Vec::new()));
        let task = |name| {
            let order = order.clone();
            async move { order.lock().push(name) }
        };
        let local = task("local");
        stepper.handle().spawn(task("remote"));
        stepper.main_waker.wake_by_ref();
        stepper.run_until_idle(&mut Some(async { drop(tokio::spawn(local)) }.boxed_local()));

        order.lock().clone()
    }

    #[test]
    fn idle_steps_do_not_change_the_remote_first_order() {
        // By default, Tokio prefers a remote task once in 31 ticks.
        for idle_steps in 0..64 {
            assert_eq!(order_after(idle_steps), ["remote", "local"], "after {idle_steps} idle steps");
        }
    }
}
