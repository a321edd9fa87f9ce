//! Reusable memory for a stream's handlers. Most handlers finish on their first poll, so the next handler of
//! the same method can reuse the allocation.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use sync_wrapper::SyncWrapper;

/// A handler that did not finish on its first poll. It sends its own reply.
pub(crate) struct Running(SyncWrapper<Box<dyn PinnedHandler>>);

/// A pinned, boxed handler. It is boxed a second time, because only an unpinned value can be downcast.
trait PinnedHandler: Future<Output = ()> + Any + Send + Unpin {}

impl<F: Future<Output = ()> + Send + 'static> PinnedHandler for Pin<Box<F>> {}

impl Running {
    pub(crate) fn new(handler: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(SyncWrapper::new(Box::new(Box::pin(handler))))
    }

    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.get_mut().poll_unpin(cx)
    }
}

impl Future for Running {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.get_mut().poll(cx)
    }
}

/// A reusable allocation for handler futures. It is empty if the previous handler was still pending and took
/// the allocation with it.
#[derive(Default)]
pub(crate) struct HandlerMemory(pub(crate) Option<Running>);

impl HandlerMemory {
    /// Polls a handler once. If it is still pending, returns it together with the allocation.
    #[inline]
    pub(crate) fn start<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        handler: F,
        cx: &mut Context<'_>,
    ) -> Option<Running> {
        let polled = if let Some(finished) = self.as_any().and_then(<dyn Any>::downcast_mut::<Pin<Box<F>>>) {
            finished.set(handler);
            finished.as_mut().poll(cx)
        } else {
            self.0.insert(Running::new(handler)).poll(cx)
        };
        if polled.is_ready() { None } else { self.0.take() }
    }

    fn as_any(&mut self) -> Option<&mut dyn Any> {
        Some(&mut **self.0.as_mut()?.0.get_mut())
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::sync::mpsc::{Sender, channel};
    use std::task::Waker;

    use super::*;

    /// A handler that sends the address of its own state, and then finishes unless `waits` is set.
    async fn send_address(sender: Sender<usize>, waits: bool) {
        let marker = 0_u8;
        sender.send(std::ptr::from_ref(&marker).addr()).unwrap();
        poll_fn(|_| if waits { std::task::Poll::Pending } else { ().into() }).await;
        assert_eq!(marker, 0);
    }

    #[test]
    fn allocation_is_reused_until_a_handler_stays_pending() {
        let mut memory = HandlerMemory::default();
        let cx = &mut Context::from_waker(Waker::noop());
        let (sender, receiver) = channel();

        let running = [false, true, false].map(|waits| memory.start(send_address(sender.clone(), waits), cx));

        assert_eq!(running.each_ref().map(Option::is_some), [false, true, false]);
        let addresses: Vec<_> = receiver.try_iter().collect();
        assert_eq!(addresses[0], addresses[1]);
        assert_ne!(addresses[1], addresses[2]);
        assert!(memory.start(pending(), cx).is_some(), "a handler of a different type can also start");
    }
}
