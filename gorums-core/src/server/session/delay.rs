//! The reasons why requests are delayed at this node. Each message tells the caller how to fix the delay.

use crate::error::Advice;

const ALLOW_OVERLAP: Advice =
    Advice::ChangeCode("if handlers may overlap, mark the method `concurrent` or call `ctx.release()`");
const RAISE_LIMIT: Advice = Advice::ChangeCode(
    "raise that limit or, if these handlers make calls, give those calls their own order key",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Delay {
    #[error(
        "requests are waiting for their turn behind the handler of {method}{}",
        ALLOW_OVERLAP.after(": ")
    )]
    Turn { method: &'static str },
    #[error(
        "requests are waiting because {method} has reached its `max_concurrent_handlers` of {limit}{}",
        RAISE_LIMIT.after(": ")
    )]
    Limit { method: &'static str, limit: usize },
}
