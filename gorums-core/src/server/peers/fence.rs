//! Keeps the order of a client's requests across its reconnects.
//!
//! A client identifies itself when it opens a stream. Before its new stream is served, the old one is ended, even if
//! its connection still seems to work. Requests that were not read from the old stream are never handled. Those that
//! were read have had their turns. So a request that the client has given up as lost never runs after a later one.
//!
//! A client may ask that its old stream drains instead. If it has retired that stream, the new one takes over at once, and
//! its requests wait for their turns. Otherwise, the new one waits for the end of the old one.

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

/// A client does not need a longer name.
const MAX_NAME: usize = 64;

/// The clients that have named themselves.
#[derive(Default)]
pub(crate) struct Fences(Mutex<Clients>);

/// A client is either connected or departed.
#[derive(Default)]
struct Clients {
    /// Its order is random, so nothing may depend on it.
    connected: HashMap<String, Streams>,
    departed: Departed,
    departed_refusals: DepartedRefusals,
}

/// The streams of one client. At most two of them matter: no other stream between them was served, or ever will be.
#[derive(Default)]
struct Streams {
    /// The client's number for its newest attempt to open one.
    dial: u64,
    /// The stream that the client opened last, unless it has ended.
    newest: Option<Arc<Marks>>,
    /// The stream that was served last, while some of its requests may still start.
    served: Option<Arc<Marks>>,
    /// The stream that has taken over from it, and need not wait for its end.
    followed_by: Option<Arc<Marks>>,
    refused: RefusedIds,
}

/// What the streams of one client know of each other.
#[derive(Default)]
struct Marks {
    /// There is a newer stream.
    superseded: CancellationToken,
    /// Nothing of this stream will start any more.
    ended: CancellationToken,
    caller: OnceLock<Caller>,
    handover: Mutex<Option<Handover>>,
    expired: ExpiredIds,
}

/// What a retired stream leaves to the next one.
pub(crate) struct Handover {
    pub(crate) registration: Registration,
    /// Cancelled when all of its requests have had their turns.
    pub(crate) passed: CancellationToken,
}

/// When a stream may be served.
enum StreamStart {
    Now,
    After(Arc<Marks>),
    /// There is a newer one.
    Never,
}

/// The place of a stream among those of its client. Dropping it lets the next one start.
#[derive(Default)]
pub(crate) struct Fence {
    /// Absent for clients that do not identify themselves, such as Go clients. Their requests have no order across
    /// streams.
    name: Option<StreamName>,
    own: Arc<Marks>,
    /// The stream before this one, while it may drain.
    draining: Option<Arc<Marks>>,
    /// The expired requests of the stream that was being served when this one was opened.
    previous_expired: Option<ExpiredIds>,
}

/// Identifies a stream among the `fences` of its server.
#[derive(Clone)]
struct StreamName {
    fences: Arc<Fences>,
    client: String,
    /// The client's number for this stream.
    dial: u64,
}

impl Fences {
    /// How many clients have a stream.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().connected.len()
    }

    /// Makes a stream the newest of the client that its headers name; `None` if that has opened a newer one.
    pub(crate) fn enter(self: &Arc<Self>, headers: &HeaderMap) -> Option<Fence> {
        let mut fence = Fence::default();
        let Some((client, dial)) = named(headers) else { return Some(fence) };
        let mut clients = self.0.lock();
        let newest = clients.connected.get(&client).map(|streams| streams.dial);
        if newest.map_or_else(|| clients.departed.had_newer(&client, dial), |newest| newest > dial) {
            tracing::debug!(dial, "refused a stream, because its client has opened a newer one");
            return None;
        }
        let refused = clients.departed_refusals.take(&client);
        let streams =
            clients.connected.entry(client.clone()).or_insert(Streams { refused, ..Streams::default() });
        let drains = is_draining(headers, std::mem::replace(&mut streams.dial, dial));
        fence.name = Some(StreamName { fences: self.clone(), client, dial });
        fence.draining = streams.newest.replace(fence.own.clone());
        fence.previous_expired = streams.served.as_ref().map(|served| served.expired.clone());
        drop(clients);
        if !drains {
            fence.end_draining();
        }
        Some(fence)
    }

    /// Who has opened the newest stream with this name.
    pub(crate) fn caller(&self, name: &str) -> Option<Caller> {
        self.0.lock().connected.get(name)?.newest.as_ref()?.caller.get().cloned()
    }
}

/// The client that opens a stream, and the number of its attempt.
fn named(headers: &HeaderMap) -> Option<(String, u64)> {
    let text = |name| headers.get(name).filter(|value| value.len() <= MAX_NAME)?.to_str().ok();
    let split = |name, separator| text(name)?.rsplit_once(separator);
    let (client, dial) = split(wire::CLIENT, '-').or_else(|| split(wire::STREAM, '.'))?;
    Some((client.to_owned(), dial.parse().ok()?))
}

/// Whether the headers list the stream with this number as one that drains.
fn is_draining(headers: &HeaderMap, dial: u64) -> bool {
    crate::transport::lists(headers, wire::DRAINING, &dial.to_string())
}

impl Fence {
    pub(crate) fn set_caller(&self, caller: Caller) {
        self.own.caller.get_or_init(|| caller);
    }

    /// The record of expired requests, for the dispatcher of this stream.
    pub(crate) fn expired_requests(&self) -> ExpiredRequests {
        ExpiredRequests { own: self.own.expired.clone(), previous: self.previous_expired.clone() }
    }

    pub(crate) fn offer(&self, handover: Handover) {
        *self.own.handover.lock() = Some(handover);
    }

    /// Takes back what no stream has taken over.
    pub(crate) fn withdraw(&self) -> Option<Registration> {
        self.own.handover.lock().take().map(|handover| handover.registration)
    }

    /// Takes the place of the stream before this one, if that has retired and has the same claim.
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

    /// Resolves to true when this stream may be served, and to false when there is a newer one, so that it never may.
    /// An older stream that drains is ended after `patience`.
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
        self.draining.take().inspect(|older| older.superseded.cancel());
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

    /// Makes this stream the one that is served, if it may be.
    fn try_start(&self) -> StreamStart {
        let Some(StreamName { fences, client, .. }) = &self.name else { return StreamStart::Now };
        let mut clients = fences.0.lock();
        let is_own = |marks: &Arc<Marks>| Arc::ptr_eq(marks, &self.own);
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
        // A stream that never started leaves no older one running that the next would wait for.
        self.end_draining();
        drop(self.withdraw());
        if let Some(StreamName { fences, client, .. }) = &self.name {
            let mut clients = fences.0.lock();
            if let Some(streams) = clients.connected.get_mut(client) {
                // Must not remove the entries of other streams (I3).
                for place in [&mut streams.newest, &mut streams.served, &mut streams.followed_by] {
                    place.take_if(|marks| Arc::ptr_eq(marks, &self.own));
                }
                if streams.newest.is_none() && streams.served.is_none() {
                    let (dial, refused) = (streams.dial, std::mem::take(&mut streams.refused));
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
    fn a_newer_stream_waits_for_the_end_of_the_older_one() {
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
    fn a_refusal_is_repeated_only_by_a_later_stream_and_only_until_a_retry_arrives() {
        let (fences, [lost, retried]) =
            (Arc::new(Fences::default()), [1, 2].map(crate::MessageId::from_wire));
        let first = fences.enter(&headers("a-1")).unwrap();
        let refused = first.refused_requests().unwrap();
        refused.record(lost);
        refused.record(retried);
        assert!(!refused.take_earlier(retried));
        drop(first);
        let second = fences.enter(&headers("a-2")).unwrap();
        let refused = second.refused_requests().unwrap();
        assert_eq!([retried, lost, lost].map(|id| refused.take_earlier(id)), [false, true, false]);
    }

    /// However often a client comes again while its first stream goes on, nothing piles up.
    #[test]
    fn a_stream_that_waits_is_superseded_at_once() {
        let fences = Arc::new(Fences::default());
        let first = fences.enter(&headers("a-1")).unwrap();
        assert!(may_start(&first));
        let second = fences.enter(&headers("a-2")).unwrap();
        assert!(second.turn().now_or_never().is_none());
        let third = fences.enter(&headers("a-5")).unwrap();
        assert_eq!(second.turn().now_or_never(), Some(false));
        drop(second);
        assert!(!may_start(&third), "beside the first");
        assert!(fences.enter(&headers("a-3")).is_none(), "older than the third");
        drop(third);
        assert!(fences.enter(&headers("a-3")).is_none(), "the third has been forgotten beside the first");
        let fourth = fences.enter(&headers("a-6")).unwrap();
        assert!(!may_start(&fourth));
        drop(first);
        assert!(may_start(&fourth));
        drop(fourth);
        assert_eq!(fences.len(), 0);
    }

    /// I3. After `TestAcceptPeerStaleCleanupDoesNotDetachReplacement` of Go Gorums.
    #[test]
    fn the_end_of_an_old_stream_does_not_touch_its_successor() {
        let fences = Arc::new(Fences::default());
        let first = fences.enter(&headers("a-1")).unwrap();
        assert!(may_start(&first));
        let second = fences.enter(&headers("a-2")).unwrap();
        drop(first);
        assert!(may_start(&second));
        let third = fences.enter(&headers("a-3")).unwrap();
        assert!(second.superseded().now_or_never().is_some(), "the clean-up of the first has detached it");
        assert!(!may_start(&third));
        drop((second, third));
        assert_eq!(fences.len(), 0);
    }

    #[test]
    fn a_stream_that_comes_too_late_is_refused_and_disturbs_nobody() {
        let fences = Arc::new(Fences::default());
        let second = fences.enter(&headers("a-2")).unwrap();
        assert!(fences.enter(&headers("a-1")).is_none());
        assert!(second.superseded().now_or_never().is_none());
    }

    #[test]
    fn a_stream_that_comes_after_the_end_of_a_newer_one_is_refused() {
        let fences = Arc::new(Fences::default());
        drop(fences.enter(&headers("a-2")).unwrap());
        assert!(fences.enter(&headers("a-1")).is_none());
        assert_eq!(fences.len(), 0);
        assert!(["b-1", "a-3"].iter().all(|name| may_start(&fences.enter(&headers(name)).unwrap())));
        assert!(fences.enter(&headers("a-2")).is_none());
    }

    #[test]
    fn others_are_not_waited_for() {
        let fences = Arc::new(Fences::default());
        let mut all = vec![fences.enter(&HeaderMap::new()).unwrap(), fences.enter(&headers("a-1")).unwrap()];
        let too_long = "x".repeat(MAX_NAME);
        for other in ["b-1", "no number", "a-", "a-x", "a-18446744073709551616", &too_long] {
            all.push(fences.enter(&headers(other)).unwrap());
        }
        assert!(all.iter().all(may_start));
    }
}
