//! Quorum calls that run a function for each node of a configuration.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::call::{Admission, Each, Peer};
use crate::configuration::ConfigurationExt;
use crate::link::calls::options::{CallOptions, Timeout};
use crate::link::node::Node;

impl ConfigurationExt {
    /// Creates a quorum call that runs an async function for each node, for example to perform several steps
    /// or to validate a reply.
    ///
    /// ```
    /// # async fn prepare(_: &gorums::Node) -> Result<u64, gorums::NodeError> { Ok(1) }
    /// # async fn commit(_: &gorums::Node, _: u64) -> Result<(), gorums::NodeError> { Ok(()) }
    /// # async fn run(nodes: gorums::Configuration) -> Result<(), gorums::QuorumError> {
    /// let both_steps = nodes.each(|node| async move {
    ///     let ticket = prepare(&node).await?;
    ///     commit(&node, ticket).await
    /// });
    /// both_steps.majority().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A timeout set through [`with_options`](crate::Configuration::with_options) applies to the whole call.
    /// The order key and metadata apply to the calls that the function makes on its node.
    pub fn each<'a, T, E, F>(&self, mut function: impl FnMut(Node) -> F + Send + 'a) -> Each<'a, T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let options = self.members.call_options();
        let timeout = match options.and_then(|options| options.timeout) {
            None => Some(self.members.pool().options().timeout),
            Some(Timeout::After(timeout)) => Some(timeout),
            Some(Timeout::Never) => None,
        };

        let key = options.and_then(|options| options.order_key);
        let members = key.map_or_else(|| self.members.clone(), |key| self.members.with_order_key(key));
        let peers = members.nodes().iter().cloned().map(Peer::Node).collect();

        // Forward the metadata to the function's calls. It carries the view's epoch, which members need in
        // order to reject calls from an outdated view.
        let with_metadata = options.and_then(|options| options.metadata.clone()).map(|metadata| {
            let defaults = members.pool().options().call_options.as_deref().cloned().unwrap_or_default();
            Arc::new(CallOptions { metadata: Some(metadata), ..defaults })
        });

        let short_pauses = members.pool().options().short_pauses;
        let name = std::any::type_name_of_val(&function);
        let admission = Admission::new(members.clone());
        let start = move |index: usize| -> BoxFuture<'static, _> {
            let node = &members.nodes()[index];
            Box::pin(function(
                with_metadata.clone().map_or_else(|| node.clone(), |options| node.with_call_options(options)),
            ))
        };

        Each::new(peers, timeout, name, Box::new(start)).with_admission(admission).short_pauses(short_pauses)
    }
}
