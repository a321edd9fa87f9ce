//! Marks all calls that a future starts as essential, so that admission control refuses none of them.
//!
//! This is for operations that were admitted as a whole, and whose calls are made by code of the user.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::Outside) };
}

/// Whether this thread polls an essential future.
#[derive(Clone, Copy)]
enum Scope {
    Outside,
    Inside,
    /// Inside, and a call of this method would otherwise have been refused.
    Overruled(&'static str),
}

/// Restores the outer scope when dropped, also after a panic.
struct Restore(Scope);

impl Drop for Restore {
    fn drop(&mut self) {
        SCOPE.set(self.0);
    }
}

/// Runs `run` with its calls marked. `overruled` gets the method of a call that would otherwise have been refused.
pub(crate) fn within<T>(overruled: &impl Fn(&'static str), run: impl FnOnce() -> T) -> T {
    let _restore = Restore(SCOPE.replace(Scope::Inside));
    let output = run();
    if let Scope::Overruled(method) = SCOPE.get() {
        overruled(method);
    }
    output
}

/// The same for a future.
pub(crate) async fn scope<F: Future>(overruled: impl Fn(&'static str), future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(move |cx| within(&overruled, || future.as_mut().poll(cx))).await
}

/// Whether a call that is about to be refused is marked, and so has to go on.
pub(crate) fn overrules_refusal(method: &'static str) -> bool {
    let is_inside = !matches!(SCOPE.get(), Scope::Outside);
    if is_inside {
        SCOPE.set(Scope::Overruled(method));
    }
    is_inside
}
