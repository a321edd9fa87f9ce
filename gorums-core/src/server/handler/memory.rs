//! The memory in which the handlers of a stream start. Most finish at once, so the next one of the same method uses it again.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use sync_wrapper::SyncWrapper;

/// A handler that has not finished at once. It sends its reply itself.
pub(crate) struct Running(SyncWrapper<Box<dyn PinnedHandler>>);

/// The pinned box of a handler. It has a box around it, because only an unpinned one can be asked for its type.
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

/// The memory of the last handler, unless that has taken it along.
#[derive(Default)]
pub(crate) struct HandlerMemory(pub(crate) Option<Running>);

impl HandlerMemory {
    /// Polls a handler once. One that has not finished takes the memory along.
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

    async fn tell_address(to: Sender<usize>, waits: bool) {
        let kept = 0_u8;
        to.send(std::ptr::from_ref(&kept).addr()).unwrap();
        poll_fn(|_| if waits { std::task::Poll::Pending } else { ().into() }).await;
        assert_eq!(kept, 0);
    }

    #[test]
    fn memory_is_used_again_until_a_handler_takes_it() {
        let (mut memory, cx) = (HandlerMemory::default(), &mut Context::from_waker(Waker::noop()));
        let (to, told) = channel();
        let running = [false, true, false].map(|waits| memory.start(tell_address(to.clone(), waits), cx));
        assert_eq!(running.each_ref().map(Option::is_some), [false, true, false]);
        let addresses: Vec<_> = told.try_iter().collect();
        assert_eq!(addresses[0], addresses[1]);
        assert_ne!(addresses[1], addresses[2]);
        assert!(memory.start(pending(), cx).is_some(), "a handler of another type");
    }
}
