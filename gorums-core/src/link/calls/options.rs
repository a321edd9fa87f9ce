//! Options of calls, for one call or for all calls on a configuration.
//!
//! To add one, add a field and a method to [`CallOptions`], and the field to [`CallOptions::with_defaults`]. Single calls get
//! a method from [`common_options`], those with one reply from each node from [`single_reply_options`], one-way calls in
//! `call/oneway.rs`, and streaming calls in `call/streaming.rs`. Options act on requests in `call/request.rs`.
//! For interceptors to see it, add a method to
//! [`NodeRequest`](crate::NodeRequest), which has the options of its call.

mod retry;

use std::sync::Arc;
use std::time::Duration;

use tonic::metadata::MetadataMap;

pub use self::retry::Retry;
use crate::link::calls::entry::MailboxOverflow;
use crate::link::queue::Overflow;

/// How long a call may take. A longer timeout compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timeout {
    After(Duration),
    Never,
}

/// Options of calls: deadline, retries, order, and what happens when a node is down or its queue is full.
///
/// Set them for all calls with [`ConfigurationBuilder::call_options`](crate::ConfigurationBuilder::call_options), or
/// for the quorum calls and multicasts on a configuration with
/// [`Configuration::with_options`](crate::Configuration::with_options). For one call, use its method `options`, or its
/// methods that have the same names as those here.
///
/// Options of a call override those of its configuration, and these override those of the builder. An option
/// that is not set anywhere has the default that its method names.
///
/// ```
/// use std::time::Duration;
///
/// use gorums::{CallOptions, Configuration, Retry};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// let patient = CallOptions::new().timeout(Duration::from_secs(30)).wait_for_ready(true).retry(Retry::up_to(5));
/// let configuration = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
/// // The same nodes and connections, for calls that are not in a hurry.
/// let background = configuration.with_options(patient);
/// # Ok(()) }
/// ```
///
/// To ask a few nodes first, and others only if these are slow, make a [`staged`](crate::QuorumCall::staged)
/// call. This is not an option, because on a configuration it would also send writes to fewer nodes than you
/// expect.
#[derive(Clone, Debug, Default)]
pub struct CallOptions {
    pub(crate) timeout: Option<Timeout>,
    pub(crate) metadata: Option<Box<MetadataMap>>,
    pub(crate) wait_for_ready: Option<bool>,
    pub(crate) essential: Option<bool>,
    pub(crate) overflow: Option<Overflow>,
    pub(crate) order_key: Option<u8>,
    pub(crate) retry: Option<Arc<Retry>>,
    pub(crate) mailbox: Option<(usize, MailboxOverflow)>,
}

impl CallOptions {
    /// Sets no options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Ends a call after this time. The default is the timeout of the [builder](crate::ConfigurationBuilder::timeout),
    /// 5 s unless you change it. The remaining time travels with the request.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn run(nodes: gorums::Configuration) -> Result<(), Box<dyn std::error::Error>> {
    /// let patient = nodes.with_options(gorums::CallOptions::new().timeout(Duration::from_secs(30)));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(Timeout::After(timeout));
        self
    }

    /// Lets calls wait without a deadline. Such calls are never refused as overloaded, so limit their number yourself.
    #[must_use]
    pub fn no_timeout(mut self) -> Self {
        self.timeout = Some(Timeout::Never);
        self
    }

    /// Sends metadata to the handlers; none by default. Keys and values are ASCII; binary values travel in
    /// base64.
    ///
    /// If a call and its configuration both have metadata, the handler gets both. For a key that is in both, it
    /// gets the values of the call.
    #[must_use]
    pub fn metadata(mut self, metadata: MetadataMap) -> Self {
        self.metadata = Some(Box::new(metadata));
        self
    }

    /// Sets whether requests wait, within their deadline, for a node that is known to be down. By default, they
    /// fail at once on such a node, so quorum calls decide early.
    ///
    /// A [failover](crate::Rpc::failover) has rules of its own. With [rounds](crate::Retry::rounds), it ignores this option.
    #[must_use]
    pub fn wait_for_ready(mut self, wait: bool) -> Self {
        self.wait_for_ready = Some(wait);
        self
    }

    /// Sets whether calls are never refused as [overloaded](crate::NodeErrorKind::Overloaded); by default, they can be.
    ///
    /// Mark heartbeats, and calls that finish work which was admitted already: a second phase, a commit, the release of a
    /// lock. They still wait at the nodes like other calls. Only unmarked calls limit the load, so leave one unmarked
    /// that waits in the same queue.
    ///
    /// ```
    /// # trait Bank {
    /// #     fn prepare(&self, _: u64) -> gorums::QuorumCall<u64, ()>;
    /// #     fn commit(&self, _: u64) -> gorums::QuorumCall<u64, ()>;
    /// # }
    /// # async fn run(nodes: impl Bank, transfer: u64) -> Result<(), gorums::QuorumError> {
    /// nodes.prepare(transfer).all().await?; // may be refused
    /// nodes.commit(transfer).essential(true).all().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn essential(mut self, is_essential: bool) -> Self {
        self.essential = Some(is_essential);
        self
    }

    /// Sets what one-way calls do when the queue of a node is full. By default, an awaited call waits for room,
    /// and `send()` fails for that node. Has no effect on calls with replies.
    #[must_use]
    pub fn overflow(mut self, overflow: Overflow) -> Self {
        self.overflow = Some(overflow);
        self
    }

    /// Orders calls only relative to calls with the same key; 0 by default.
    ///
    /// Requests with different keys do not wait for one another, neither on the way to the node nor for their
    /// turn at the node. All keys share one connection. Use a separate key for heartbeats and votes, so that
    /// large transfers do not delay them, or a few keys to handle independent objects concurrently.
    ///
    /// ```
    /// use gorums::CallOptions;
    ///
    /// const HEARTBEATS: u8 = 1;
    /// let heartbeat = CallOptions::new().order_key(HEARTBEATS);
    /// ```
    ///
    /// Each key that you use opens a stream to each node, which stays open. By default, servers accept 15 keys
    /// besides 0 from each client ([`max_streams`](crate::ServerBuilder::max_streams)); calls with further keys
    /// fail. Calls to [peers](crate::ServerContext::peers) and [clients](crate::ServerContext::clients), over
    /// connections that they opened, ignore the key.
    #[must_use]
    pub fn order_key(mut self, key: u8) -> Self {
        self.order_key = Some(key);
        self
    }

    /// Retries on nodes that failed transiently, where this is safe. By default, there are no retries.
    #[must_use]
    pub fn retry(mut self, retry: Retry) -> Self {
        self.retry = Some(Arc::new(retry));
        self
    }

    /// Sets how many unread replies of a streaming call are kept, and what happens when there are more. By
    /// default, the nodes wait for the caller. See [`StreamingCall::mailbox`](crate::StreamingCall::mailbox).
    #[must_use]
    pub fn mailbox(mut self, replies: usize, overflow: MailboxOverflow) -> Self {
        self.mailbox = Some((replies, overflow));
        self
    }

    /// Fills in the options that are not set from `defaults`. Metadata is merged as described for
    /// [`metadata`](Self::metadata).
    #[must_use]
    pub fn with_defaults(self, defaults: &Self) -> Self {
        Self {
            timeout: self.timeout.or(defaults.timeout),
            metadata: merge_metadata(self.metadata, defaults.metadata.as_deref()),
            wait_for_ready: self.wait_for_ready.or(defaults.wait_for_ready),
            essential: self.essential.or(defaults.essential),
            overflow: self.overflow.or(defaults.overflow),
            order_key: self.order_key.or(defaults.order_key),
            retry: self.retry.or_else(|| defaults.retry.clone()),
            mailbox: self.mailbox.or(defaults.mailbox),
        }
    }
}

/// Merges two metadata maps. If both have a key, only the values of `own` are kept.
fn merge_metadata(own: Option<Box<MetadataMap>>, defaults: Option<&MetadataMap>) -> Option<Box<MetadataMap>> {
    let Some(defaults) = defaults else { return own };
    let Some(own) = own else { return Some(Box::new(defaults.clone())) };
    let mut headers = own.into_headers();
    let defaults = defaults.as_ref();
    for key in defaults.keys() {
        if headers.contains_key(key) {
            continue;
        }
        for value in defaults.get_all(key) {
            headers.append(key, value.clone());
        }
    }
    Some(Box::new(MetadataMap::from_headers(headers)))
}

/// The options that every kind of call has, as methods of a type with a method `configure_call`.
macro_rules! common_options {
    () => {
        /// Ends the call after this time. The default is that of the configuration, 5 s unless it was
        /// changed. The remaining time travels with the request.
        pub fn timeout(self, timeout: ::std::time::Duration) -> Self {
            let timeout = crate::link::calls::options::Timeout::After(timeout);
            self.configure_call(|description| description.setup.options.timeout = Some(timeout))
        }

        /// Lets the call last until it ends by itself, or you drop it. See
        /// [`CallOptions::no_timeout`](crate::CallOptions::no_timeout).
        pub fn no_timeout(self) -> Self {
            self.configure_call(|description| {
                description.setup.options.timeout = Some(crate::link::calls::options::Timeout::Never)
            })
        }

        /// Metadata for the handlers, in addition to that of the configuration. Keys and values are ASCII; a
        /// binary value travels in base64.
        pub fn metadata(self, metadata: ::tonic::metadata::MetadataMap) -> Self {
            self.options(crate::link::calls::options::CallOptions::new().metadata(metadata))
        }

        /// Whether the request waits, within its deadline, for a node that is known to be down. By default, the
        /// call fails at once on such a node, so quorum calls decide early.
        pub fn wait_for_ready(self, wait: bool) -> Self {
            self.configure_call(|description| description.setup.options.wait_for_ready = Some(wait))
        }

        /// Keeps the call in order only with calls of the same key; 0 by default. See
        /// [`CallOptions::order_key`](crate::CallOptions::order_key).
        pub fn order_key(self, key: u8) -> Self {
            self.configure_call(|description| description.setup.options.order_key = Some(key))
        }

        /// Sets several options at once. Options that `options` does not contain stay as they are.
        pub fn options(self, options: crate::link::calls::options::CallOptions) -> Self {
            self.configure_call(|description| {
                let said = ::std::mem::take(&mut description.setup.options);
                description.setup.options = options.with_defaults(&said);
            })
        }
    };
}
pub(crate) use common_options;

/// The options of calls with one reply from each node.
macro_rules! single_reply_options {
    () => {
        /// Whether the call is never refused as overloaded. See [`CallOptions::essential`](crate::CallOptions::essential).
        pub fn essential(self, is_essential: bool) -> Self {
            self.configure_call(|description| description.setup.options.essential = Some(is_essential))
        }

        /// Keeps the requests going if the call fails or is dropped. Use it for a commit or an unlock, which has to reach every
        /// reachable node.
        ///
        /// By default, a call that fails or is dropped withdraws its unsent requests and cancels the others. For example, `all()`
        /// reaches no node at all once one node is known to be down.
        ///
        /// ```
        /// # trait Store { fn commit(&self, _: u64) -> gorums::QuorumCall<u64, ()>; fn unlock(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
        /// # async fn run(nodes: impl Store, id: u64) -> Result<(), gorums::QuorumError> {
        /// // Fails if a node is down, but the other nodes still commit.
        /// nodes.commit(id).uncancellable().all().await?;
        /// // Does not wait, so it also works in `Drop`.
        /// drop(nodes.unlock(id).uncancellable().send());
        /// # Ok(()) }
        /// ```
        ///
        /// The call starts as usual: when it is first polled, or in `send()`. From then on:
        ///
        /// - Its requests keep their place in the order. Those of an idempotent method are resent after a reconnect, except
        ///   over a connection that the other end has opened.
        /// - Only its own timeout ends them. The call inherits neither the deadline nor the cancellation of the handler that makes
        ///   it, and it is always [essential](crate::CallOptions::essential). Closing the configuration waits for the requests, up
        ///   to the [`drain_timeout`](crate::ConfigurationBuilder::drain_timeout).
        /// - Retries still end with the call. An `attempt_timeout` is ignored, because it would cancel a request.
        /// - Requests that outlive the call count against the [`queue_limit`](crate::ConfigurationBuilder::queue_limit). If a node's
        ///   backlog is full, an awaited call waits for room as a successful call does. A dropped call cannot wait, so that node
        ///   misses the request.
        /// - Each request that its node does not confirm counts as [missed](crate::NodeStats::missed). A node that is known to be
        ///   down gets no request, unless you add [`wait_for_ready`](Self::wait_for_ready).
        ///
        /// # Errors
        ///
        /// The error of the call is ambiguous if any node has not answered, because its request may still arrive.
        ///
        /// A staged call and a failover are meant to leave nodes out. If one of them is uncancellable, it sends nothing, and fails
        /// with the status `INVALID_ARGUMENT`.
        #[doc(alias("fire-and-forget", "uncancelable", "shield", "commit", "unlock"))]
        pub fn uncancellable(self) -> Self {
            self.configure_call(|description| description.setup.is_uncancellable = true)
        }

        /// Asks nodes again after transient errors, where that is safe. See [`Retry`](crate::Retry). A staged call or a failover
        /// needs a `Retry` with [rounds](crate::Retry::rounds).
        pub fn retry(self, retry: crate::link::calls::options::Retry) -> Self {
            self.configure_call(|description| {
                description.setup.options.retry = Some(::std::sync::Arc::new(retry))
            })
        }
    };
}
pub(crate) use single_reply_options;

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(entries: &[(&'static str, &str)]) -> MetadataMap {
        let mut map = MetadataMap::new();
        for (key, value) in entries {
            map.append(*key, value.parse().unwrap());
        }
        map
    }

    #[test]
    fn what_is_said_about_a_call_is_stronger() {
        let second = Duration::from_secs(1);
        let configuration = CallOptions::new().timeout(second).wait_for_ready(true).order_key(7);
        let call = CallOptions::new().timeout(2 * second).with_defaults(&configuration);
        assert!(matches!(call.timeout, Some(Timeout::After(timeout)) if timeout == 2 * second));
        assert_eq!((call.wait_for_ready, call.order_key), (Some(true), Some(7)));
        assert!(call.retry.is_none() && call.overflow.is_none());
    }

    #[test]
    fn metadata_is_joined_and_keys_of_the_call_win() {
        let configuration =
            CallOptions::new().metadata(metadata(&[("tenant", "a"), ("tenant", "b"), ("user", "c")]));
        let call = CallOptions::new()
            .metadata(metadata(&[("user", "d"), ("trace", "e")]))
            .with_defaults(&configuration);
        let headers = call.metadata.unwrap().into_headers();
        let values =
            |key| headers.get_all(key).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>();
        assert_eq!(values("tenant"), ["a", "b"]);
        assert_eq!((values("user"), values("trace")), (vec!["d"], vec!["e"]));
    }
}
