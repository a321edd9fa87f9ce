//! Why requests wait at this node, in words that tell their callers what to change.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Delay {
    #[error(
        "requests wait for their turn behind the handler of {method}: if handlers may overlap, mark the method `concurrent` or \
         call `ctx.release()`"
    )]
    Turn { method: &'static str },
    #[error(
        "requests wait because {method} has its `max_concurrent_handlers` of {limit}: raise that limit or, if these handlers \
         make calls, give those an order key of their own"
    )]
    Limit { method: &'static str, limit: usize },
}
