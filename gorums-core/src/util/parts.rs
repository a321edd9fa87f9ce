//! Splits a task into parts, each of which is polled only after its own waker has fired.
//!
//! A connection and its stream wake each other constantly. Running them as parts of one task avoids both a
//! trip through the scheduler and needless polls. This is similar to `FuturesUnordered`, but for a small,
//! fixed number of futures that share data.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use crate::util::sync::{AtomicUsize, Mutex, Ordering::SeqCst};
use crate::util::task::{register_waker, wake};

/// The maximum number of polling rounds before yielding to other tasks.
const MAX_ROUNDS: usize = 16;
/// The flag that is set while the parts are being polled. The wake bits are checked again before it is
/// cleared.
const POLLING: usize = 1 << 8;

/// The result of polling one part.
pub(crate) enum Part<T> {
    /// The task is done.
    Ready(T),
    /// The part is waiting to be woken.
    Waits,
    /// The part should be polled again after other tasks have run.
    Yields,
}

impl<T> Part<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Part<U> {
        match self {
            Self::Ready(value) => Part::Ready(convert(value)),
            Self::Waits => Part::Waits,
            Self::Yields => Part::Yields,
        }
    }
}

impl<T> From<Poll<T>> for Part<T> {
    fn from(poll: Poll<T>) -> Self {
        match poll {
            Poll::Ready(value) => Self::Ready(value),
            Poll::Pending => Self::Waits,
        }
    }
}

/// The wakers for a task's parts. Every part is polled once initially, and after that only when it is woken.
pub(crate) struct Parts<const N: usize> {
    shared: Arc<WakeState>,
    wakers: [Waker; N],
    max_rounds: usize,
}

struct WakeState {
    /// One bit for each part that has been woken, plus the [`POLLING`] flag.
    due: AtomicUsize,
    /// The waker of the task that polls the parts.
    task: Mutex<Option<Waker>>,
}

impl<const N: usize> Parts<N> {
    pub(crate) fn new() -> Self {
        const { assert!(N <= 8, "at most 8 parts are supported") }

        let shared = Arc::new(WakeState { due: AtomicUsize::new((1 << N) - 1), task: Mutex::default() });
        let waker = |part: usize| Arc::new(PartWaker { shared: shared.clone(), bit: 1 << part }).into();
        Self { wakers: std::array::from_fn(waker), shared, max_rounds: MAX_ROUNDS }
    }

    /// Sets whether a part that is woken during a poll runs again immediately, which is the default, or after
    /// the task has yielded.
    pub(crate) fn set_eager(&mut self, is_eager: bool) {
        self.max_rounds = if is_eager { MAX_ROUNDS } else { 1 };
    }

    /// Schedules a part to be polled.
    pub(crate) fn wake(&self, part: usize) {
        self.wakers[part].wake_by_ref();
    }

    /// Polls the woken parts in index order, until one is ready or none is left. After this returns `Ready`,
    /// the task may not be woken until `poll` is called again.
    pub(crate) fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        mut poll: impl FnMut(usize, &mut Context<'_>) -> Part<T>,
    ) -> Poll<T> {
        register_waker(&mut self.shared.task.lock(), cx.waker());

        let mut yielded = 0;
        for _ in 0..self.max_rounds {
            let due = self.shared.due.swap(POLLING, SeqCst);
            for part in 0..N {
                if due & 1 << part == 0 {
                    continue;
                }
                match poll(part, &mut Context::from_waker(&self.wakers[part])) {
                    Part::Ready(value) => {
                        // The woken parts after this one have not been polled yet, so they remain due.
                        let unpolled = due & !POLLING & !((2 << part) - 1);
                        self.shared.stop_polling(yielded | unpolled);
                        return Poll::Ready(value);
                    }
                    Part::Waits => {}
                    Part::Yields => yielded |= 1 << part,
                }
            }

            if yielded == 0 && self.shared.due.compare_exchange(POLLING, 0, SeqCst, SeqCst).is_ok() {
                return Poll::Pending;
            }
            if yielded != 0 && self.shared.due.load(SeqCst) == POLLING {
                break;
            }
        }

        self.shared.stop_polling(yielded);
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl WakeState {
    /// Clears the [`POLLING`] flag, and marks the parts in `still_due` as woken.
    fn stop_polling(&self, still_due: usize) {
        self.due.fetch_or(still_due, SeqCst);
        self.due.fetch_and(!POLLING, SeqCst);
    }
}

struct PartWaker {
    shared: Arc<WakeState>,
    bit: usize,
}

impl Wake for PartWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Only the first wake-up is forwarded to the task. If the task is currently polling, it will see the
        // bit instead.
        if self.shared.due.fetch_or(self.bit, SeqCst) == 0 {
            let task = self.shared.task.lock().clone();
            wake(task);
        }
    }
}

#[cfg(all(test, not(gorums_model)))]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    /// A test task that records which parts are polled, and how often it is woken.
    struct Task {
        parts: Parts<3>,
        woken: Arc<Woken>,
    }

    impl Task {
        fn new() -> Self {
            Self { parts: Parts::new(), woken: Arc::default() }
        }

        fn poll(&self, mut each: impl FnMut(usize, &mut Context<'_>) -> Part<()>) -> Vec<usize> {
            self.woken.0.store(0, SeqCst);
            let mut polled = Vec::new();
            let waker = self.woken.clone().into();
            let _ = self.parts.poll(&mut Context::from_waker(&waker), |part, cx| {
                polled.push(part);
                each(part, cx)
            });
            polled
        }

        fn times_woken(&self) -> usize {
            self.woken.0.load(SeqCst)
        }
    }

    #[test]
    fn polls_only_woken_parts() {
        let task = Task::new();
        assert_eq!(task.poll(|_, _| Part::Waits), [0, 1, 2]);
        assert_eq!(task.poll(|_, _| Part::Waits), [0; 0]);

        task.parts.wake(1);
        task.parts.wake(1);
        assert_eq!(task.times_woken(), 1);
        assert_eq!(task.poll(|_, _| Part::Waits), [1]);
    }

    #[test]
    fn parts_after_a_ready_part_are_polled_next_time() {
        let task = Task::new();
        let ready = |part, _: &mut Context<'_>| if part == 0 { Part::Ready(()) } else { Part::Waits };

        assert_eq!(task.poll(ready), [0]);
        assert_eq!(task.poll(ready), [1, 2]);

        task.parts.wake(1);
        assert_eq!(task.times_woken(), 1);
    }

    #[test]
    fn parts_waking_each_other_do_not_wake_task() {
        let task = Task::new();
        let mut left = 3;

        let polled = task.poll(|part, cx| {
            if left > 0 {
                left -= 1;
                task.parts.wake((part + 1) % 3);
                cx.waker().wake_by_ref();
            }
            Part::Waits
        });

        assert_eq!(polled, [0, 1, 2, 0, 1, 2]);
        assert_eq!(task.times_woken(), 0);
    }

    #[test]
    fn non_eager_mode_defers_woken_part_to_next_poll() {
        let mut task = Task::new();
        task.parts.set_eager(false);

        let polled = task.poll(|_, _| {
            task.parts.wake(1);
            Part::Waits
        });
        assert_eq!(polled, [0, 1, 2]);
        assert_eq!(task.times_woken(), 1);

        assert_eq!(task.poll(|_, _| Part::Waits), [1]);
        assert_eq!(task.times_woken(), 0);
    }

    #[test]
    fn yielding_or_self_waking_part_lets_other_tasks_run() {
        let task = Task::new();
        task.poll(|_, _| Part::Waits);

        task.parts.wake(2);
        assert_eq!(task.poll(|_, _| Part::Yields), [2]);
        assert_eq!(task.times_woken(), 1);

        let polled = task.poll(|_, cx| {
            cx.waker().wake_by_ref();
            Part::Waits
        });
        assert_eq!(polled.len(), MAX_ROUNDS);
        assert_eq!(task.times_woken(), 1);
        assert_eq!(task.poll(|_, _| Part::Waits), [2]);
    }
}
