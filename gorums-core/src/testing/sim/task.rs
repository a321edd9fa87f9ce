//! Randomizes the order in which ready tasks run. By itself, Tokio always runs them in the order in which
//! they were woken.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use fastrand::Rng;
use tokio::task::{JoinHandle, yield_now};

use super::world::World;

/// The probability of yielding. It is high enough that the last of three or four tasks often runs first.
const YIELD_SHARE: f64 = 0.7;

/// Like [`tokio::spawn`], but in a simulation, the seed decides whether other tasks run first whenever this
/// one is ready, as they might on a multi-threaded runtime.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let Some(mut rng) = World::current().map(|world| world.draw(Rng::fork)) else {
        return tokio::spawn(task);
    };

    tokio::spawn(async move {
        let mut task = pin!(task);
        poll_fn(|cx| {
            std::task::ready!(maybe_yield(&mut rng, cx));
            task.as_mut().poll(cx)
        })
        .await
    })
}

/// Yields to all other ready tasks, with probability [`YIELD_SHARE`].
pub(super) fn maybe_yield(rng: &mut Rng, cx: &mut Context<'_>) -> Poll<()> {
    // Use `yield_now`, because a task that simply wakes itself would still run before tasks woken by the
    // network.
    if rng.f64() < YIELD_SHARE { pin!(yield_now()).poll(cx) } else { Poll::Ready(()) }
}
