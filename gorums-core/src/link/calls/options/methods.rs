//! Macros that generate the option setters for each call type.

/// Generates the setters that all call types share. The type must have a `configure_call` method.
macro_rules! common_options {
    () => {
        /// Sets the call's timeout. Defaults to the configuration's timeout, which is 5 s unless you change
        /// it. The remaining time is sent with the request.
        pub fn timeout(self, timeout: ::std::time::Duration) -> Self {
            let timeout = crate::link::calls::options::Timeout::After(timeout);
            self.configure_call(|description| description.setup.options.timeout = Some(timeout))
        }

        /// Disables the timeout, so the call runs until it completes or is dropped. See
        /// [`CallOptions::no_timeout`](crate::CallOptions::no_timeout).
        pub fn no_timeout(self) -> Self {
            self.configure_call(|description| {
                description.setup.options.timeout = Some(crate::link::calls::options::Timeout::Never)
            })
        }

        /// Sends metadata to the handlers, in addition to the configuration's. Keys and values are ASCII;
        /// binary values are base64-encoded.
        pub fn metadata(self, metadata: ::tonic::metadata::MetadataMap) -> Self {
            self.options(crate::link::calls::options::CallOptions::new().metadata(metadata))
        }

        /// Sets whether the request waits, up to its deadline, for a node that is known to be down. By
        /// default, the call fails immediately on such a node, so quorum calls decide early.
        pub fn wait_for_ready(self, wait: bool) -> Self {
            self.configure_call(|description| description.setup.options.wait_for_ready = Some(wait))
        }

        /// Orders the call only relative to calls with the same key, which defaults to 0. See
        /// [`CallOptions::order_key`](crate::CallOptions::order_key).
        pub fn order_key(self, key: u8) -> Self {
            self.configure_call(|description| description.setup.options.order_key = Some(key))
        }

        /// Sets multiple options. Anything not set in `options` is left unchanged.
        pub fn options(self, options: crate::link::calls::options::CallOptions) -> Self {
            self.configure_call(|description| {
                let previous = ::std::mem::take(&mut description.setup.options);
                description.setup.options = options.with_defaults(&previous);
            })
        }
    };
}
pub(crate) use common_options;

/// Generates the setters for calls that expect one reply per node.
macro_rules! single_reply_options {
    () => {
        /// Sets whether the call is exempt from load shedding. See
        /// [`CallOptions::essential`](crate::CallOptions::essential).
        pub fn essential(self, is_essential: bool) -> Self {
            self.configure_call(|description| description.setup.options.essential = Some(is_essential))
        }

        /// Keeps delivering the requests even if the call fails or is dropped. Use it for a commit or an
        /// unlock that must reach every reachable node.
        ///
        /// By default, a call that fails or is dropped withdraws its unsent requests and cancels the others.
        /// For example, `all()` may reach no node at all once one node is known to be down.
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
        /// - Its requests stay in order. Idempotent requests are resent after a reconnect, except over a
        ///   connection opened by the peer.
        /// - The requests are subject only to the call's own timeout. The call inherits neither the deadline
        ///   nor the cancellation of the handler that makes it, and it is always
        ///   [essential](crate::CallOptions::essential). Closing the configuration waits for the requests, up
        ///   to the [`drain_timeout`](crate::ConfigurationBuilder::drain_timeout).
        /// - Retries still end with the call. An `attempt_timeout` is ignored, because it would cancel a
        ///   request.
        /// - Requests that outlive the call count against the
        ///   [`queue_limit`](crate::ConfigurationBuilder::queue_limit). If a node's backlog is full, an
        ///   awaited call waits for room as a successful call does. A dropped call cannot wait, so that node
        ///   misses the request.
        /// - Requests are kept whenever they fit in the backlog, even for a lagging node, and take priority
        ///   over calls that are waiting for room.
        /// - Each unacknowledged request counts as [missed](crate::NodeStats::missed). A node known to be
        ///   down gets no request, unless you add [`wait_for_ready`](Self::wait_for_ready).
        /// - A member still rejects a request with an outdated view. That request counts as missed, even if
        ///   an awaited `Members::call` then retries with the newer view.
        ///
        /// A drop guard suits an unlock. To announce the outcome of a two-phase commit, spawn a task instead,
        /// because a guard that is dropped during the log write cannot know the outcome.
        ///
        /// # Errors
        ///
        /// The call's error is ambiguous if any node has not answered, because its request may still arrive.
        ///
        /// Staged calls and failovers skip nodes by design. If you make one uncancellable, it sends nothing
        /// and fails with an `INVALID_ARGUMENT` status.
        #[doc(alias("fire-and-forget", "uncancelable", "shield", "commit", "unlock"))]
        pub fn uncancellable(self) -> Self {
            self.configure_call(|description| description.setup.is_uncancellable = true)
        }

        /// Retries transient node failures when it is safe to do so. See [`Retry`](crate::Retry). A staged
        /// call or a failover retries in [rounds](crate::Retry::rounds).
        pub fn retry(self, retry: crate::link::calls::options::Retry) -> Self {
            self.configure_call(|description| {
                description.setup.options.retry = Some(::std::sync::Arc::new(retry))
            })
        }
    };
}
pub(crate) use single_reply_options;
