//! The memory in which the handlers of a stream start. Most finish at once, so the next one of the same size uses it again.

use std::task::Context;

use tokio_util::sync::ReusableBoxFuture;

/// A handler that has not finished at once. It sends its reply itself.
pub(crate) type Running = ReusableBoxFuture<'static, ()>;

/// The memory of the last handler, unless that has taken it along.
#[derive(Default)]
pub(crate) struct HandlerMemory(pub(super) Option<Running>);

impl From<Running> for HandlerMemory {
    /// Takes the memory of a handler that has finished.
    fn from(finished: Running) -> Self {
        Self(Some(finished))
    }
}

impl HandlerMemory {
    /// Polls a handler once. One that has not finished takes the memory along.
    #[inline]
    pub(crate) fn start(
        &mut self,
        handler: impl Future<Output = ()> + Send + 'static,
        cx: &mut Context<'_>,
    ) -> Option<Running> {
        let running = match &mut self.0 {
            Some(running) => {
                running.set(handler);
                running
            }
            None => self.0.insert(Running::new(handler)),
        };
        if running.poll(cx).is_ready() { None } else { self.0.take() }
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
