//! Tracks handler panics in a test cluster, and which callers received the resulting errors.
//!
//! A panic fails a request. The error is returned either to the test or to another handler, whose own request
//! may fail in turn. If that chain ends at the test, the test has *seen* the panic.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use http::HeaderValue;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

use crate::id::MessageId;

/// The panic logs of all test clusters, each paired with the id of its cluster's runtime.
static PANIC_LOGS: Mutex<Vec<(Id, Weak<PanicLog>)>> = Mutex::new(Vec::new());

/// Collects panics from the handlers and interceptors on one runtime.
#[derive(Default)]
pub(crate) struct PanicLog(Mutex<PanicRecords>);

#[derive(Default)]
struct PanicRecords {
    /// The request that caused each panic, along with the method name and panic message.
    panics: Vec<(RequestId, String)>,
    /// The requests whose handler either panicked or made a call that failed because of a panic.
    affected: HashSet<RequestId>,
    /// The caller that received each request's error.
    callers: HashMap<RequestId, Caller>,
}

/// The code that made a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Any code outside a handler.
    Test,
    /// The handler of this request.
    Handler(RequestId),
}

impl PanicLog {
    /// Starts collecting panics on the current runtime. Collection stops when the log is dropped.
    pub(crate) fn start() -> Arc<Self> {
        let log = Arc::<Self>::default();
        let mut logs = PANIC_LOGS.lock();
        logs.retain(|(_, log)| log.strong_count() > 0);
        logs.push((Handle::current().id(), Arc::downgrade(&log)));
        log
    }

    /// Returns the logs of all clusters on the current runtime.
    pub(crate) fn current() -> Vec<Arc<Self>> {
        let Ok(runtime) = Handle::try_current() else { return Vec::new() };
        let logs = PANIC_LOGS.lock();
        logs.iter().filter(|(id, _)| *id == runtime.id()).filter_map(|(_, log)| log.upgrade()).collect()
    }

    /// Removes all panics, and returns their method names and messages.
    pub(crate) fn take(&self) -> Vec<String> {
        self.0.lock().panics.drain(..).map(|(_, text)| text).collect()
    }

    /// Returns the method name and message of each panic that did not fail any of the test's calls.
    pub(crate) fn unseen(&self) -> Vec<String> {
        let PanicRecords { panics, callers, .. } = &*self.0.lock();
        let is_seen = |request| {
            let chain = std::iter::successors(callers.get(request), |caller| match caller {
                Caller::Test => None,
                Caller::Handler(outer) => callers.get(outer),
            });
            // Limit the search, because handlers that await one another's calls could form a cycle.
            chain.take(callers.len()).any(|caller| *caller == Caller::Test)
        };

        panics.iter().filter(|(request, _)| !is_seen(request)).map(|(_, text)| text.clone()).collect()
    }

    /// Returns whether the handler for any of these requests panicked, or made a call that failed because of
    /// a panic.
    pub(crate) fn affects_any(&self, requests: &[RequestId]) -> bool {
        let records = self.0.lock();
        requests.iter().any(|request| records.affected.contains(request))
    }

    /// Records that the call that sent these requests failed because of a panic.
    pub(crate) fn record_failed_call(&self, requests: &[RequestId], caller: Caller) {
        if let Caller::Handler(outer) = caller {
            self.0.lock().affected.insert(outer);
        }
        self.record_caller(requests, caller);
    }

    /// Records which caller received the errors for these requests. Does nothing before the first panic.
    pub(crate) fn record_caller(&self, requests: &[RequestId], caller: Caller) {
        let mut records = self.0.lock();
        if !records.affected.is_empty() {
            records.callers.extend(requests.iter().map(|request| (*request, caller)));
        }
    }
}

/// Reports a panic that the server turned into an error reply.
pub(crate) fn handler_panicked(request: RequestId, method: &str, reason: &str) {
    for log in PanicLog::current() {
        let mut records = log.0.lock();
        records.panics.push((request, format!("{method}: {reason}")));
        records.affected.insert(request);
    }
}

/// Identifies a request within this process. The caller and the handler compute the same id.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct RequestId {
    channel: u64,
    message: MessageId,
}

/// A number that identifies a channel, and is the same at both of its ends. The channel to the local node has
/// only one end, so it keeps the number that it was created with.
pub(crate) struct ChannelTag(AtomicU64);

impl ChannelTag {
    pub(crate) fn unique() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(AtomicU64::new(NEXT.fetch_add(1, Relaxed)))
    }

    /// Derives the number from the client's name in the [`STREAM`](crate::wire::STREAM) header. That name
    /// stays the same across reconnects.
    pub(crate) fn set_from(&self, stream: Option<&HeaderValue>) {
        if let Some((name, _)) = stream.and_then(|stream| stream.to_str().ok()?.rsplit_once('.')) {
            self.0.store(BuildHasherDefault::<DefaultHasher>::new().hash_one(name), Relaxed);
        }
    }

    pub(crate) fn request(&self, message: MessageId) -> RequestId {
        RequestId { channel: self.0.load(Relaxed), message }
    }
}
