//! Combines the calls that arrive while a request is in flight into one batch.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::client::Timestamps;
use crate::error::Error;
use crate::timestamp::MAX_BATCH;

type Batch = Shared<BoxFuture<'static, Result<Timestamps, Error>>>;

/// How a call gets its timestamps.
pub(crate) enum Share {
    /// No other call is in flight, so the caller sends its own request. Later calls wait until this guard is
    /// dropped.
    Alone(#[allow(dead_code, reason = "its drop tells the others")] DropGuard),
    /// The call is part of a batch.
    Of {
        /// The batch's request, which any of its callers can drive by polling it.
        batch: Batch,
        /// The number of timestamps in the batch that belong to earlier callers.
        offset: u32,
    },
}

/// Tracks the newest request, so that calls that arrive while it is in flight can share the next one.
///
/// A lone call sends its request from the caller's own future, because the overhead of sharing would double
/// its latency.
#[derive(Default)]
pub(crate) struct Batches {
    newest: Mutex<Newest>,
}

#[derive(Default)]
enum Newest {
    #[default]
    Nothing,
    /// A lone call. The token is cancelled when the call ends.
    Alone(CancellationToken),
    Batch {
        /// The total number of timestamps requested so far, or `None` once the batch has been sent.
        asked: Arc<Mutex<Option<u32>>>,
        /// A weak reference, so that the batch is dropped when no caller is waiting for it.
        batch: WeakShared<BoxFuture<'static, Result<Timestamps, Error>>>,
    },
}

/// An unfinished request that at least one caller is waiting for.
enum Running {
    Alone(CancellationToken),
    Batch(Arc<Mutex<Option<u32>>>, Batch),
}

impl Newest {
    fn running(&self) -> Option<Running> {
        match self {
            Self::Nothing => None,
            Self::Alone(end) => (!end.is_cancelled()).then(|| Running::Alone(end.clone())),
            Self::Batch { asked, batch } => {
                let batch = batch.upgrade().filter(|batch| batch.peek().is_none())?;
                Some(Running::Batch(asked.clone(), batch))
            }
        }
    }
}

impl Batches {
    /// Decides how a call for `count` timestamps is sent.
    ///
    /// If no request is in flight, the caller sends its own. Otherwise, it joins the newest batch, provided
    /// that the batch has room and has not been sent. Failing that, it starts a new batch, which waits for
    /// the previous request to finish and then calls `ask` with the total for all callers that have joined.
    pub(crate) fn join<F>(&self, count: u32, ask: impl FnOnce(u32) -> F + Send + 'static) -> Share
    where
        F: Future<Output = Result<Timestamps, Error>> + Send + 'static,
    {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(running) = newest.running() else {
            let end = CancellationToken::new();
            *newest = Newest::Alone(end.clone());
            return Share::Alone(end.drop_guard());
        };

        let previous = match running {
            Running::Alone(end) => end.cancelled_owned().boxed(),
            Running::Batch(asked, batch) => {
                let mut asked = asked.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(offset) = *asked
                    && offset + count <= MAX_BATCH
                {
                    *asked = Some(offset + count);
                    return Share::Of { batch, offset };
                }

                // The new batch only needs to know when the previous batch finishes, so discard the result.
                batch.map(drop).boxed()
            }
        };

        let asked = Arc::new(Mutex::new(Some(count)));
        let batch_asked = asked.clone();
        let batch = async move {
            previous.await;
            let total = batch_asked.lock().unwrap_or_else(PoisonError::into_inner).take();
            ask(total.unwrap_or(count)).await
        };

        let batch = batch.boxed().shared();
        *newest = batch.downgrade().map_or(Newest::Nothing, |batch| Newest::Batch { asked, batch });
        Share::Of { batch, offset: 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use tokio::sync::Semaphore;

    use super::*;

    /// A fake oracle that records each request, and replies once `gate` has a permit.
    #[derive(Clone)]
    struct Server {
        gate: Arc<Semaphore>,
        next: Arc<AtomicU32>,
        calls: Arc<Mutex<Vec<u32>>>,
    }

    impl Server {
        fn new() -> Self {
            Self { gate: Arc::new(Semaphore::new(0)), next: Arc::default(), calls: Arc::default() }
        }

        fn ask(&self) -> impl FnOnce(u32) -> BoxFuture<'static, Result<Timestamps, Error>> + Send + 'static {
            let server = self.clone();
            move |count| {
                async move {
                    server.calls.lock().unwrap().push(count);
                    server.gate.acquire().await.unwrap().forget();
                    let first = server.next.fetch_add(count, Relaxed).into();
                    Ok(Timestamps { first, count, epoch: 1 })
                }
                .boxed()
            }
        }
    }

    fn alone(share: Share) -> DropGuard {
        match share {
            Share::Alone(guard) => guard,
            Share::Of { .. } => panic!("expected a lone call"),
        }
    }

    fn shared(share: Share) -> (Batch, u32) {
        match share {
            Share::Of { batch, offset } => (batch, offset),
            Share::Alone(_) => panic!("expected a batched call"),
        }
    }

    /// Polls the batch once, so that it sends its request if the previous one has finished.
    fn polled((batch, offset): (Batch, u32)) -> (Batch, u32) {
        assert!(batch.clone().now_or_never().is_none());
        (batch, offset)
    }

    #[tokio::test]
    async fn concurrent_calls_share_next_request() {
        let server = Server::new();
        let batches = Batches::default();
        let first = alone(batches.join(1, server.ask()));

        // Calls that arrive while the first is in flight form one batch.
        let others: Vec<_> = (0..5).map(|_| polled(shared(batches.join(2, server.ask())))).collect();
        let offsets: Vec<_> = others.iter().map(|(_, offset)| *offset).collect();
        assert_eq!(offsets, [0, 2, 4, 6, 8]);
        assert!(server.calls.lock().unwrap().is_empty(), "the batch waits for the first call");

        // Once that batch has been sent, a new call starts another one.
        drop(first);
        let second = polled(others[0].clone());
        let (third, third_offset) = shared(batches.join(7, server.ask()));
        assert_eq!(third_offset, 0, "a batch that has been sent cannot be joined");

        server.gate.add_permits(2);
        for (batch, _) in others {
            assert_eq!(batch.await.unwrap().count, 10);
        }
        drop(second);
        assert_eq!(third.await.unwrap().first, 10);
        assert_eq!(*server.calls.lock().unwrap(), [10, 7]);

        // With nothing in flight, the next call is sent on its own.
        alone(batches.join(1, server.ask()));
    }

    #[tokio::test]
    async fn dropping_one_call_does_not_affect_others_in_its_batch() {
        let server = Server::new();
        let batches = Batches::default();
        let first = alone(batches.join(1, server.ask()));
        let cancelled = polled(shared(batches.join(3, server.ask())));
        let (batch, offset) = shared(batches.join(4, server.ask()));

        drop(first);
        drop(polled(cancelled));
        server.gate.add_permits(1);

        assert_eq!(offset, 3);
        assert_eq!(batch.await.unwrap().count, 7);
    }

    #[tokio::test]
    async fn abandoned_batch_is_never_sent() {
        let server = Server::new();
        let batches = Batches::default();
        let first = alone(batches.join(1, server.ask()));

        drop(polled(shared(batches.join(2, server.ask()))));
        drop(first);

        alone(batches.join(1, server.ask()));
        assert!(server.calls.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn batch_size_is_limited_to_max_batch() {
        let server = Server::new();
        let batches = Batches::default();
        let first = alone(batches.join(1, server.ask()));
        let shares = [1, MAX_BATCH, 1].map(|count| polled(shared(batches.join(count, server.ask()))));

        server.gate.add_permits(3);
        drop(first);
        for (batch, _) in shares {
            batch.await.unwrap();
        }

        assert_eq!(*server.calls.lock().unwrap(), [1, MAX_BATCH, 1]);
    }
}
