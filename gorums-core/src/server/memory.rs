//! The memory in which the handlers of a stream start. Most finish at once, so the next one of the same method uses it again.

use std::any::Any;
use std::pin::Pin;
use std::task::Context;

use futures_util::future::BoxFuture;

/// A handler that has not finished at once. It sends its reply itself.
pub(crate) type Running = BoxFuture<'static, ()>;

type Place<F> = Option<Pin<Box<F>>>;

/// The [`Place`] of the last handler. As its type is known, the next one is made in place, and not moved there.
pub(crate) struct HandlerMemory(Box<dyn Any + Send>);

impl Default for HandlerMemory {
    fn default() -> Self {
        Self(Box::new(()))
    }
}

impl HandlerMemory {
    /// Polls a handler once. One that has not finished takes the memory along.
    #[inline(always)]
    pub(crate) fn start<F>(&mut self, handler: impl FnOnce() -> F, cx: &mut Context<'_>) -> Option<Running>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let place = loop {
            if let Some(place) = self.0.downcast_mut::<Place<F>>() {
                break place;
            }
            self.0 = Box::new(Place::<F>::None);
        };
        let running = match place {
            Some(running) => {
                running.set(handler());
                running
            }
            None => place.insert(Box::pin(handler())),
        };
        if running.as_mut().poll(cx).is_ready() { None } else { Some(place.take()?) }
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
        let running = [false, true, false].map(|waits| memory.start(|| tell_address(to.clone(), waits), cx));
        assert_eq!(running.each_ref().map(Option::is_some), [false, true, false]);
        let addresses: Vec<_> = told.try_iter().collect();
        assert_eq!(addresses[0], addresses[1]);
        assert_ne!(addresses[1], addresses[2]);
        assert!(memory.start(pending, cx).is_some(), "a handler of another type");
    }
}
