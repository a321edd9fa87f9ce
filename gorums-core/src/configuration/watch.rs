//! Periodically derives a configuration, for example to track the fastest nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::{FusedStream, unfold};
use tokio::time::sleep;

use crate::configuration::Configuration;

impl Configuration {
    /// Derives a configuration from this one, immediately and then every `interval`. Yields the first result,
    /// and then each one whose nodes or node order differ from the last one yielded.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use futures_util::StreamExt;
    /// # async fn run(nodes: gorums::Configuration) {
    /// use gorums::{Configuration, latency};
    ///
    /// let interval = Duration::from_secs(5);
    /// let mut fastest = Configuration::watch(&nodes, interval, |all| all.sorted_by(latency).take(3));
    /// while let Some(nodes) = fastest.next().await {
    ///     println!("now on {nodes}");
    /// }
    /// # }
    /// ```
    ///
    /// This is an associated function, so it cannot shadow a service method of the same name.
    ///
    /// Nothing runs in the background: `derive` is called when you await the next item, at most once per
    /// `interval`. If you fall behind, missed intervals are skipped. The minimum interval is 1 ms.
    ///
    /// The stream ends when the configuration is [closed](Self::close) or aborted, or when its server is.
    /// Until then, or until you drop it, the stream keeps the connections to all nodes of this configuration
    /// open, because `derive` may pick any of them. It does not keep connections open to nodes that `derive`
    /// adds.
    ///
    /// # Panics
    ///
    /// Panics if first polled outside a Tokio runtime. A panic in `derive` propagates to the caller awaiting
    /// the next item.
    ///
    /// # Cancel safety
    ///
    /// You can stop waiting for the next item and start again later. No change is lost, and the interval
    /// continues.
    pub fn watch<F>(
        this: &Self,
        interval: Duration,
        derive: F,
    ) -> impl FusedStream<Item = Self> + Send + Unpin + use<F>
    where
        F: FnMut(&Self) -> Self + Send + Unpin,
    {
        let interval = interval.max(Duration::from_millis(1));

        // Remember the last yielded nodes by pool and ordinal, because holding their handles would keep their
        // connections open.
        let state = (this.clone(), derive, None, (Weak::new(), Vec::new()));
        let changes =
            unfold(state, move |(source, mut derive, mut due, (last_pool, last_ordinals))| async move {
                loop {
                    tokio::select! {
                        biased;
                        () = source.pool().closing().cancelled() => return None,
                        () = source.pool().abort_signal.token().cancelled() => return None,
                        _ = OptionFuture::from(due) => due = Some(sleep(interval)),
                    }

                    let derived = derive(&source);
                    let pool = Arc::downgrade(derived.pool());
                    let ordinals: Vec<_> = derived.iter().map(|node| node.channel().ordinal()).collect();
                    if !pool.ptr_eq(&last_pool) || ordinals != last_ordinals {
                        return Some((derived, (source, derive, due, (pool, ordinals))));
                    }
                }
            });

        Box::pin(changes.fuse())
    }
}

#[cfg(test)]
mod tests;
