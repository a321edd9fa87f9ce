//! Admission of whole calls: under overload, a call is refused before any node has its request.
//!
//! Nodes that shed requests by themselves each drop other ones, so that few calls reach a quorum and replicas drift apart.
//! The caller decides once instead. Each method has its own [limiter] for each set of channels, so a slow method, shard or
//! order key does not shut out the others.

mod limiter;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use self::limiter::{Limiter, Start};
use crate::sync::Mutex;

/// With more gates than this, a pool forgets those that no call or configuration uses.
const KEPT: usize = 1024;

type Gate = Arc<Mutex<Limiter>>;

/// The gates of a pool, by method and by the sorted ordinals of the channels.
#[derive(Default)]
pub(crate) struct Gates(Mutex<HashMap<(&'static str, Vec<u32>), Gate>>);

impl Gates {
    fn get(&self, method: &'static str, ordinals: Vec<u32>) -> Gate {
        let mut gates = self.0.lock();
        if gates.len() >= KEPT && gates.len() == gates.capacity() {
            gates.retain(|_, gate| Arc::strong_count(gate) > 1);
        }
        gates.entry((method, ordinals)).or_default().clone()
    }
}

/// The gates that the calls on one set of channels have used: a list that is read without a lock.
#[derive(Debug, Default)]
pub(crate) struct GateCache(OnceLock<Box<(&'static str, Gate, GateCache)>>);

impl GateCache {
    /// Decides on a call that starts `now`.
    #[inline(always)]
    pub(crate) fn enter(
        &self,
        gates: &Gates,
        method: &'static str,
        ordinals: impl Fn() -> Vec<u32>,
        now: Instant,
        deadline: Instant,
    ) -> Ticket {
        let mut cache = self;
        let gate = loop {
            let (name, gate, next) =
                &**cache.0.get_or_init(|| Box::new((method, gates.get(method, ordinals()), Self::default())));
            if std::ptr::eq(*name, method) {
                break gate.clone();
            }
            cache = next;
        };
        let start = gate.lock().enter(now, deadline);
        Ticket { gate, start }
    }
}

/// A call that was admitted or refused. It has to be [ended](Self::end).
pub(crate) struct Ticket {
    gate: Gate,
    /// Absent if the call was refused.
    start: Option<Start>,
}

impl Ticket {
    pub(crate) fn is_refused(&self) -> bool {
        self.start.is_none()
    }

    /// How long a refused call waits for its error, so that callers that retry at once do not spin.
    pub(crate) fn pause(timeout: Duration) -> Duration {
        (timeout / 50).min(Duration::from_secs(1))
    }

    /// `decided` is the time of the reply that decided the call, or its deadline; `None` if the call says nothing about load.
    #[inline(always)]
    pub(crate) fn end(self, decided: Option<Instant>, deadline: Instant) {
        self.gate.lock().leave(self.start.as_ref(), decided, deadline);
    }

    /// Ends a call that was dropped before it had an answer.
    #[cold]
    pub(crate) fn abandon(self, now: Instant, deadline: Instant) {
        match &self.start {
            Some(start) => self.gate.lock().abandon(start, now),
            None => self.end(None, deadline),
        }
    }
}
