//! The points at which tests observe the runtime. Only the feature `testing` has them.
//!
//! The runtime reports here, and `testing` listens, so the runtime does not depend on `testing`.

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

/// A simulation, as the runtime sees it.
pub(crate) trait Observer: Any + Send + Sync {
    /// Starts to observe one end of the stream with this name. Both ends give the same name.
    fn tap(self: Arc<Self>, stream: &[u8], end: Initiator) -> Box<dyn Tap>;

    /// Sets how to print the requests and the replies of a method.
    fn set_printers(&self, method: &'static str, printers: [Printer; 2]);

    /// Draws a number from the seed.
    fn random(&self) -> u128;
}

/// Sees the bytes of the messages that pass one end of a stream.
pub(crate) trait Tap: Send + Sync {
    fn sent(&mut self, pieces: &[Bytes]);

    fn received(&mut self, len: usize);
}

/// Sets the observer of this thread.
pub(crate) fn observe(observer: Option<Arc<dyn Observer>>) {
    OBSERVER.set(observer);
}

pub(crate) fn observer() -> Option<Arc<dyn Observer>> {
    OBSERVER.try_with(|observer| observer.borrow().clone()).ok().flatten()
}

/// In a simulation, returns a tap for one end of a stream.
pub(crate) fn tap(stream: &[u8], end: Initiator) -> Option<Box<dyn Tap>> {
    observer().map(|observer| observer.tap(stream, end))
}

/// Makes a random id that does not change the timing of a test.
///
/// In a simulation, it comes from the seed instead of `entropy`. Everywhere, it uses only those hexadecimal digits that
/// HTTP/2 compresses to six bits (RFC 7541, appendix B), so that headers always take the same time on a narrow link.
pub(crate) fn repeatable_id(entropy: u128) -> u128 {
    const DIGITS: [u128; 10] = [0x3, 0x4, 0x5, 0x6, 0x7, 0x8, 0x9, 0xb, 0xd, 0xf];
    let mut rest = observer().map_or(entropy, |observer| observer.random());
    (0..u128::BITS / 4).fold(0, |id, _| {
        let digit = DIGITS[(rest % DIGITS.len() as u128) as usize];
        rest /= DIGITS.len() as u128;
        id << 4 | digit
    })
}
