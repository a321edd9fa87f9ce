//! A single run of the user's function for one node, either in the call's task or as a straggler.

use std::future::{pending, poll_fn};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::call::each::admission::NestedMethodRecorder;
use crate::call::each::peer::StragglerPermit;
use crate::error::{ErrorClass, Fault, NodeErrorKind};
use crate::essential;
use crate::link::handling;
use crate::util::alarm::Alarm;

pub(super) struct Attempt<T> {
    pub(super) node_index: usize,
    future: BoxFuture<'static, Result<T, Fault>>,
    /// Set if admission control admitted the `each` call as a whole. The calls inside its function are then
    /// essential, so they are never shed.
    recorder: Option<NestedMethodRecorder>,
    contains_panics: bool,
}

impl<T: 'static> Attempt<T> {
    /// Calls the user's function. The attempt enforces its own `deadline`, because it may outlive its call.
    pub(super) fn start(
        node_index: usize,
        function: impl FnOnce() -> BoxFuture<'static, Result<T, Fault>>,
        recorder: Option<NestedMethodRecorder>,
        deadline: Option<Instant>,
    ) -> Self {
        let mut future = as_essential(recorder.as_ref(), || handling::detach_from_handler(function));
        if deadline.is_some() {
            let mut alarm = Alarm::default();
            let timed_out = |()| Err(Fault::attempt_timed_out(true));
            future = Box::pin(poll_fn(move |cx| match future.poll_unpin(cx) {
                Poll::Pending => alarm.poll_at(deadline, cx).map(timed_out),
                result @ Poll::Ready(_) => result,
            }));
        }
        Self { node_index, future, recorder, contains_panics: false }
    }

    /// Turns any later panic in the function into a failure of its node. The call has already succeeded, so
    /// its caller must not see the panic.
    pub(super) fn contain_panics(&mut self) {
        self.contains_panics = true;
    }

    /// Collects the requests that the attempt makes, so that a test cluster can trace its error to a panic.
    #[cfg(feature = "testing")]
    pub(super) fn collecting(self, requests: &crate::call::blame::FunctionRequests) -> Self {
        Self { future: Box::pin(requests.collect(self.future)), ..self }
    }

    /// Moves the attempt out of its call's set, leaving behind a future that never completes.
    pub(super) fn take(&mut self) -> Self {
        let future = mem::replace(&mut self.future, Box::pin(pending()));
        Self { future, recorder: self.recorder.take(), ..*self }
    }

    /// Runs an attempt that began at `started` until it finishes or its call's `deadline` passes. `alarm` is
    /// the timer for that deadline.
    pub(super) async fn run_as_straggler(
        self,
        permit: StragglerPermit,
        started: Instant,
        deadline: Option<Instant>,
        mut alarm: Alarm,
    ) {
        let has_succeeded = tokio::select! {
            biased;
            (_, result) = self => {
                permit.peer.record_client_result(result.as_ref().err(), started);
                result.is_ok()
            }
            () = poll_fn(|cx| alarm.poll_at(deadline, cx)) => false,
        };

        if !has_succeeded {
            permit.peer.record_missed("its straggler failed");
        }
        permit.finish(has_succeeded);
    }
}

impl<T> Future for Attempt<T> {
    type Output = (usize, Result<T, Fault>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { node_index, future, recorder, contains_panics } = &mut *self;
        let poll = AssertUnwindSafe(|| as_essential(recorder.as_ref(), || future.poll_unpin(cx)));
        let polled = catch_unwind(poll).unwrap_or_else(|panic| {
            if !*contains_panics {
                resume_unwind(panic);
            }
            Poll::Ready(Err(Fault::sent(NodeErrorKind::Function(ErrorClass::Permanent), None)))
        });
        polled.map(|result| (*node_index, result))
    }
}

fn as_essential<T>(recorder: Option<&NestedMethodRecorder>, run: impl FnOnce() -> T) -> T {
    match recorder {
        Some(record) => essential::within(&&**record, run),
        None => run(),
    }
}
