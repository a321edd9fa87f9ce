//! Marks every call that a future starts as essential, so that admission control never rejects it.
//!
//! This is for operations that have already been admitted as a whole, but whose calls are made by user code.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::Outside) };
}

/// Whether the current thread is polling an essential future.
#[derive(Clone, Copy)]
enum Scope {
    Outside,
    Inside,
    /// Inside an essential future that has called this method when the call would otherwise have been
    /// rejected.
    Overruled(&'static str),
}

/// Invokes `run`, and marks the calls that it makes as essential. If admission control would otherwise have
/// rejected one of those calls, invokes `overruled` with that call's method name.
pub(crate) fn within<T>(overruled: &impl Fn(&'static str), run: impl FnOnce() -> T) -> T {
    let _restore = DropGuard::new(SCOPE.replace(Scope::Inside), |outer| SCOPE.set(outer));
    let output = run();
    if let Scope::Overruled(method) = SCOPE.get() {
        overruled(method);
    }
    output
}

/// Like [`within`], but marks the calls that a future makes.
pub(crate) async fn scope<F: Future>(overruled: impl Fn(&'static str), future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(move |cx| within(&overruled, || future.as_mut().poll(cx))).await
}

/// Returns whether a call that is about to be rejected is essential, and must therefore be admitted.
pub(crate) fn overrules_rejection(method: &'static str) -> bool {
    let is_inside = !matches!(SCOPE.get(), Scope::Outside);
    if is_inside {
        SCOPE.set(Scope::Overruled(method));
    }
    is_inside
}
