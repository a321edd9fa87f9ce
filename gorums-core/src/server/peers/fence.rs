//! Preserves the order of a client's requests across reconnects.
//!
//! A client identifies itself when it opens a stream. Before serving the new stream, the server ends the old
//! one, even if its connection still appears to work. By then, every request read from the old stream has had
//! its turn, and unread requests are never handled. A request that the client considers lost therefore never
//! runs after a later one.
//!
//! A client may instead ask the server to let its old stream drain. If the client has retired the old stream,
//! the new one takes over immediately, and its requests wait for their turns. Otherwise, the new stream waits
//! for the old one to end, but at most for the `handshake_timeout`.

mod departed;
mod expired;
mod refused;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::HeaderMap;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::departed::{Departed, DepartedRefusals, RefusedIds};
use self::expired::ExpiredIds;
pub(crate) use self::expired::ExpiredRequests;
pub(crate) use self::refused::RefusedRequests;
use crate::server::peers::registry::{Caller, ClientClaim, Registration};
use crate::util::sync::Mutex;
use crate::wire;

/// The maximum length of a header that names a client, in bytes.
const MAX_NAME: usize = 64;

/// The fencing state of all clients that identify themselves.
#[derive(Default)]
pub(crate) struct Fences(Mutex<Clients>);

/// The state of each client, which is either connected or has disconnected ("departed").
#[derive(Default)]
struct Clients {
    /// The iteration order is random, so nothing may depend on it.
    connected: HashMap<String, Streams>,
    departed: Departed,
    departed_refusals: DepartedRefusals,
}

/// One client's streams. At most two matter: the one being served and the newest. Any stream between them was
/// never served, and never will be.
#[derive(Default)]
struct Streams {
    /// The dial number of the client's most recent attempt to open a stream.
    dial: u64,
    /// The most recently opened stream, unless it has ended.
    newest: Option<Arc<Marks>>,
    /// The most recently served stream, as long as any of its requests may still start.
    served: Option<Arc<Marks>>,
    /// The stream that has taken over from `served`. It may start without waiting for `served` to end.
    followed_by: Option<Arc<Marks>>,
    refused: RefusedIds,
}

/// The state of a stream that is visible to the same client's other streams.
#[derive(Default)]
struct Marks {
    /// Cancelled when a newer stream replaces this one.
    superseded: CancellationToken,
    /// Cancelled once no more requests from this stream will start.
    ended: CancellationToken,
    caller: OnceLock<Caller>,
    handover: Mutex<Option<Handover>>,
    expired: ExpiredIds,
}

/// The state that a retired stream passes to its successor.
pub(crate) struct Handover {
    pub(crate) registration: Registration,
    /// Cancelled once all of the retired stream's requests have started and released their turns.
    pub(crate) passed: CancellationToken,
}

/// When a stream may be served.
enum StreamStart {
    Now,
    After(Arc<Marks>),
    /// The client has opened a newer stream.
    Never,
}

/// A stream's position in its client's sequence of streams. Dropping it lets the next stream start.
#[derive(Default)]
pub(crate) struct Fence {
    /// `None` for clients that do not identify themselves, such as Go clients. Their requests are not ordered
    /// across streams.
    name: Option<StreamName>,
    own: Arc<Marks>,
    /// The previous stream, while it is allowed to drain.
    draining: Option<Arc<Marks>>,
    /// The expired requests of the stream that was being served when this one was opened.
    previous_expired: Option<ExpiredIds>,
}

/// Identifies a stream within its server's [`Fences`].
#[derive(Clone)]
struct StreamName {
    fences: Arc<Fences>,
    client: String,
    /// The dial number that the client assigned to this stream.
    dial: u64,
}

impl Fences {
    /// Returns the number of named clients that have a stream.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().connected.len()
    }

    /// Registers a stream as the newest one of the client named in `headers`. Returns `None` if that client
    /// has already opened a newer stream.
    pub(crate) fn enter(self: &Arc<Self>, headers: &HeaderMap) -> Option<Fence> {
        let mut fence = Fence::default();
        let Some((client, dial)) = parse_name(headers) else { return Some(fence) };

        let mut clients = self.0.lock();
        let newest = clients.connected.get(&client).map(|streams| streams.dial);
        let is_stale =
            newest.map_or_else(|| clients.departed.had_newer(&client, dial), |newest| newest > dial);
        if is_stale {
            tracing::debug!(dial, "rejected a stream because its client has opened a newer one");
            return None;
        }

        let refused = clients.departed_refusals.take(&client);
        let streams =
            clients.connected.entry(client.clone()).or_insert(Streams { refused, ..Streams::default() });
        let previous_dial = std::mem::replace(&mut streams.dial, dial);
        let drains = is_draining(headers, previous_dial);

        fence.name = Some(StreamName { fences: self.clone(), client, dial });
        fence.draining = streams.newest.replace(fence.own.clone());
        fence.previous_expired = streams.served.as_ref().map(|served| served.expired.clone());
        drop(clients);

        if !drains {
            fence.end_draining();
        }
        Some(fence)
    }

    /// Returns the caller that opened the newest stream with this name.
    pub(crate) fn caller(&self, name: &str) -> Option<Caller> {
        self.0.lock().connected.get(name)?.newest.as_ref()?.caller.get().cloned()
    }
}

/// Parses the client's name and dial number from a stream's headers.
fn parse_name(headers: &HeaderMap) -> Option<(String, u64)> {
    let text = |name| headers.get(name).filter(|value| value.len() <= MAX_NAME)?.to_str().ok();
    let split = |name, separator| text(name)?.rsplit_once(separator);
    let (client, dial) = split(wire::CLIENT, '-').or_else(|| split(wire::STREAM, '.'))?;
    Some((client.to_owned(), dial.parse().ok()?))
}

/// Whether the headers list the stream with this dial number as draining.
fn is_draining(headers: &HeaderMap, dial: u64) -> bool {
    crate::transport::lists(headers, wire::DRAINING, &dial.to_string())
}

impl Fence {
    pub(crate) fn set_caller(&self, caller: Caller) {
        self.own.caller.get_or_init(|| caller);
    }

    /// Returns the record of expired requests for this stream's dispatcher.
    pub(crate) fn expired_requests(&self) -> ExpiredRequests {
        ExpiredRequests { own: self.own.expired.clone(), previous: self.previous_expired.clone() }
    }

    pub(crate) fn offer(&self, handover: Handover) {
        *self.own.handover.lock() = Some(handover);
    }

    /// Takes back the offered registration, unless a newer stream has already taken it over.
    pub(crate) fn withdraw(&self) -> Option<Registration> {
        self.own.handover.lock().take().map(|handover| handover.registration)
    }

    /// Takes over from the previous stream, if that stream has retired and both streams claimed the same
    /// client identity.
    pub(crate) fn take_over(&self, claim: ClientClaim) -> Option<Handover> {
        let older = self.draining.as_ref()?;
        older.caller.get().filter(|caller| caller.claim == claim)?;

        let StreamName { fences, client, .. } = self.name.as_ref()?;
        let mut clients = fences.0.lock();
        let streams = clients.connected.get_mut(client)?;
        let handover = older.handover.lock().take()?;

        // The older stream counts as served until this one has started: see `try_start`.
        streams.followed_by = Some(self.own.clone());
        Some(handover)
    }

    /// Whether the client identifies itself.
    pub(crate) fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// Waits until this stream may be served. Returns `false` if a newer stream supersedes it first. If an
    /// older stream is still draining after `patience`, it is ended.
    pub(crate) async fn wait(&mut self, patience: Duration) -> bool {
        if self.draining.is_some()
            && let Ok(may_start) = timeout(patience, self.turn()).await
        {
            // Once this stream has started, the older one may drain for as long as it needs.
            self.draining.take_if(|_| may_start);
            return may_start;
        }

        self.end_draining();
        self.turn().await
    }

    fn end_draining(&mut self) {
        if let Some(older) = self.draining.take() {
            older.superseded.cancel();
        }
    }

    async fn turn(&self) -> bool {
        loop {
            match self.try_start() {
                StreamStart::Now => return true,
                StreamStart::Never => return false,
                StreamStart::After(served) => tokio::select! {
                    biased;
                    () = self.own.superseded.cancelled() => {}
                    () = served.ended.cancelled() => {}
                },
            }
        }
    }

    /// Marks this stream as the one being served, if it is allowed to start.
    fn try_start(&self) -> StreamStart {
        let Some(StreamName { fences, client, .. }) = &self.name else { return StreamStart::Now };
        let mut clients = fences.0.lock();
        let is_own = |stream: &Arc<Marks>| Arc::ptr_eq(stream, &self.own);
        let Some(streams) =
            clients.connected.get_mut(client).filter(|streams| streams.newest.as_ref().is_some_and(is_own))
        else {
            return StreamStart::Never;
        };

        match &streams.served {
            Some(served) if !is_own(served) && !streams.followed_by.as_ref().is_some_and(is_own) => {
                StreamStart::After(served.clone())
            }
            _ => {
                streams.served = Some(self.own.clone());
                StreamStart::Now
            }
        }
    }

    /// Resolves when the client has opened a newer stream.
    pub(crate) async fn superseded(&self) {
        self.own.superseded.cancelled().await;
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        // If this stream never started, end its predecessor, so that the next stream does not have to wait
        // for it.
        self.end_draining();
        drop(self.withdraw());

        if let Some(StreamName { fences, client, .. }) = &self.name {
            let mut clients = fences.0.lock();
            if let Some(streams) = clients.connected.get_mut(client) {
                // Remove only this stream's entries, never those of another stream (I3).
                for slot in [&mut streams.newest, &mut streams.served, &mut streams.followed_by] {
                    slot.take_if(|stream| Arc::ptr_eq(stream, &self.own));
                }

                if streams.newest.is_none() && streams.served.is_none() {
                    let dial = streams.dial;
                    let refused = std::mem::take(&mut streams.refused);
                    clients.departed_refusals.keep(client, refused);

                    clients.connected.remove(client);
                    let remaining = clients.connected.len();
                    clients.connected.shrink_to(2 * remaining);

                    clients.departed.remember(client, dial, Instant::now());
                }
            }
        }

        self.own.ended.cancel();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn headers(client: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(wire::CLIENT, client.parse().unwrap());
        headers
    }

    fn may_start(fence: &Fence) -> bool {
        fence.turn().now_or_never() == Some(true)
    }

    #[test]
    fn new_stream_waits_for_old_stream_to_end() {
        let fences = Arc::new(Fences::default());
        let first = fences.enter(&headers("a-1")).unwrap();
        assert!(may_start(&first));

        let second = fences.enter(&headers("a-2")).unwrap();
        assert!(first.superseded().now_or_never().is_some());
        assert!(!may_start(&second));

        drop(first);
        assert!(may_start(&second));

        drop(second);
        assert_eq!(fences.len(), 0);
    }

    #[test]
    fn rejection_is_replayed_once_on_a_later_stream() {
        let fences = Arc::new(Fences::default());
        let [lost, retried] = [1, 2].map(crate::MessageId::from_wire);

        let first = fences.enter(&headers("a-1")).unwrap();
        let refused = first.refused_requests().unwrap();
        refused.record(lost);
        refused.record(retried);
        assert!(!refused.take_earlier(retried));

        drop(first);
        let second = fences.enter(&headers("a-2")).unwrap();
        let refused = second.refused_requests().unwrap();

        assert!(!refused.take_earlier(retried));
        assert!(refused.take_earlier(lost));
        assert!(!refused.take_earlier(lost));
    }

    /// Waiting streams do not accumulate, no matter how often a client reconnects while its first stream is
    /// still open.
    #[test]
    fn waiting_stream_is_superseded_immediately() {
        let fences = Arc::new(Fences::default());
        let first = fences.enter(&headers("a-1")).unwrap();
        assert!(may_start(&first));

        let second = fences.enter(&headers("a-2")).unwrap();
        assert!(second.turn().now_or_never().is_none());

        let third = fences.enter(&headers("a-5")).unwrap();
        assert_eq!(second.turn().now_or_never(), Some(false));

        drop(second);
        assert!(!may_start(&third), "the first stream is still being served");
        assert!(fences.enter(&headers("a-3")).is_none(), "dial 3 is older than the third stream");

        drop(third);
        assert!(fences.enter(&headers("a-3")).is_none(), "the third stream's dial number was forgotten");

        let fourth = fences.enter(&headers("a-6")).unwrap();
        assert!(!may_start(&fourth));

        drop(first);
        assert!(may_start(&fourth));

        drop(fourth);
        assert_eq!(fences.len(), 0);
    }

    /// Checks invariant I3. Based on `TestAcceptPeerStaleCleanupDoesNotDetachReplacement` in Go Gorums.
    #[test]
    fn ending_old_stream_does_not_affect_its_successor() {
        let fences = Arc::new(Fences::default());
        let first = fences.enter(&headers("a-1")).unwrap();
        assert!(may_start(&first));

        let second = fences.enter(&headers("a-2")).unwrap();
        drop(first);
        assert!(may_start(&second));

        let third = fences.enter(&headers("a-3")).unwrap();
        assert!(
            second.superseded().now_or_never().is_some(),
            "cleaning up the first stream detached the second"
        );
        assert!(!may_start(&third));

        drop((second, third));
        assert_eq!(fences.len(), 0);
    }

    #[test]
    fn stale_stream_is_rejected_without_affecting_newer_stream() {
        let fences = Arc::new(Fences::default());
        let second = fences.enter(&headers("a-2")).unwrap();

        assert!(fences.enter(&headers("a-1")).is_none());
        assert!(second.superseded().now_or_never().is_none());
    }

    #[test]
    fn stale_stream_is_rejected_after_newer_stream_has_ended() {
        let fences = Arc::new(Fences::default());
        drop(fences.enter(&headers("a-2")).unwrap());

        assert!(fences.enter(&headers("a-1")).is_none());
        assert_eq!(fences.len(), 0);

        for name in ["b-1", "a-3"] {
            assert!(may_start(&fences.enter(&headers(name)).unwrap()), "{name}");
        }
        assert!(fences.enter(&headers("a-2")).is_none());
    }

    #[test]
    fn streams_of_different_or_unnamed_clients_start_independently() {
        let fences = Arc::new(Fences::default());
        let mut all = vec![fences.enter(&HeaderMap::new()).unwrap(), fences.enter(&headers("a-1")).unwrap()];
        let too_long = "x".repeat(MAX_NAME);
        for other in ["b-1", "no number", "a-", "a-x", "a-18446744073709551616", &too_long] {
            all.push(fences.enter(&headers(other)).unwrap());
        }

        assert!(all.iter().all(may_start));
    }
}
