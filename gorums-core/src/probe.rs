//! Hooks that let tests observe the runtime. They exist only with the `testing` feature.
//!
//! The runtime reports to this module and `testing` listens to it, so the runtime does not depend on
//! `testing`.

mod panics;
mod printer;
pub(crate) mod show;

use std::any::Any;
use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::panics::{Caller, ChannelTag, PanicLog, RequestId, handler_panicked};
pub(crate) use self::printer::Printer;
use crate::id::Initiator;

thread_local! {
    /// The simulation that runs on this thread, if any.
    static OBSERVER: RefCell<Option<Arc<dyn Observer>>> = const { RefCell::new(None) };
}

/// The interface through which the runtime reports to a simulation.
pub(crate) trait Observer: Any + Send + Sync {
    /// Starts observing one end of the named stream. Both ends pass the same name.
    fn tap(self: Arc<Self>, stream: &[u8], end: Initiator) -> Box<dyn Tap>;

    /// Sets the printers for a method's requests and replies.
    fn set_printers(&self, method: &'static str, printers: [Printer; 2]);

    /// Returns a random number derived from the simulation's seed.
    fn random(&self) -> u128;
}

/// Observes the message bytes that pass through one end of a stream.
pub(crate) trait Tap: Send + Sync {
    fn sent(&mut self, pieces: &[Bytes]);

    fn received(&mut self, len: usize);
}

/// Sets the observer for the current thread.
pub(crate) fn observe(observer: Option<Arc<dyn Observer>>) {
    OBSERVER.set(observer);
}

pub(crate) fn observer() -> Option<Arc<dyn Observer>> {
    OBSERVER.try_with(|observer| observer.borrow().clone()).ok().flatten()
}

/// Returns a tap for one end of a stream, or `None` outside a simulation.
pub(crate) fn tap(stream: &[u8], end: Initiator) -> Option<Box<dyn Tap>> {
    observer().map(|observer| observer.tap(stream, end))
}

/// Generates a random id whose value does not affect a test's timing.
///
/// In a simulation, the id is derived from the seed instead of `entropy`. In either case, it contains only
/// the hexadecimal digits that HTTP/2 compresses to six bits (RFC 7541, appendix B), so that headers always
/// take the same time to cross a slow link.
pub(crate) fn repeatable_id(entropy: u128) -> u128 {
    const DIGITS: [u128; 10] = [0x3, 0x4, 0x5, 0x6, 0x7, 0x8, 0x9, 0xb, 0xd, 0xf];

    let mut rest = observer().map_or(entropy, |observer| observer.random());
    (0..u128::BITS / 4).fold(0, |id, _| {
        let digit = DIGITS[(rest % DIGITS.len() as u128) as usize];
        rest /= DIGITS.len() as u128;
        id << 4 | digit
    })
}
