//! The points at which tests observe the runtime. Only the feature `testing` has them.
//!
//! The runtime reports here, and `testing` listens, so the runtime does not depend on `testing`.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

use crate::id::Initiator;

thread_local! {
    /// The simulation that runs on this thread, if any.
    static OBSERVER: RefCell<Option<Arc<dyn Observer>>> = const { RefCell::new(None) };
}

/// The logs of all test clusters, each with the runtime on which its cluster runs.
static PANIC_LOGS: Mutex<Vec<(Id, Weak<PanicLog>)>> = Mutex::new(Vec::new());

/// A simulation, as the runtime sees it.
pub(crate) trait Observer {
    /// Starts to observe one end of the stream with this name. Both ends give the same name.
    fn tap(self: Arc<Self>, stream: &[u8], end: Initiator) -> Box<dyn Tap>;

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

fn observer() -> Option<Arc<dyn Observer>> {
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

/// Collects the panics of the handlers and interceptors on one runtime.
#[derive(Default)]
pub(crate) struct PanicLog(Mutex<Vec<String>>);

impl PanicLog {
    /// Starts to collect on the current runtime, until the log is dropped.
    pub(crate) fn start() -> Arc<Self> {
        let log = Arc::<Self>::default();
        let mut logs = PANIC_LOGS.lock();
        logs.retain(|(_, log)| log.strong_count() > 0);
        logs.push((Handle::current().id(), Arc::downgrade(&log)));
        log
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Reports a panic that the server has turned into an error reply.
pub(crate) fn handler_panicked(method: &str, reason: &str) {
    let Ok(runtime) = Handle::try_current() else { return };
    let logs = PANIC_LOGS.lock();
    for log in logs.iter().filter(|(id, _)| *id == runtime.id()).filter_map(|(_, log)| log.upgrade()) {
        log.0.lock().push(format!("{method}: {reason}"));
    }
}
