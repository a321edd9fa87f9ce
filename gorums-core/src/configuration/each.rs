//! Quorum calls that run a function for each node of a configuration.

use futures_util::future::BoxFuture;

use crate::call::{Admission, Each, Peer};
use crate::configuration::ConfigurationExt;
use crate::link::calls::options::Timeout;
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
    /// The node that the function gets carries the configuration's options, and the call's
    /// [timeout](Each::timeout). It keeps them, so return its [id](Node::id) if you want to call the node later.
    pub fn each<'a, T, E, F>(&self, mut function: impl FnMut(Node) -> F + Send + 'a) -> Each<'a, T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let options = self.members.call_options();
        let timeout = options.and_then(|options| options.timeout);
        let timeout = timeout.map_or(Some(self.members.pool().options().timeout), Timeout::duration);

        let key = options.and_then(|options| options.order_key);
        let members = key.map_or_else(|| self.members.clone(), |key| self.members.with_order_key(key));
        let peers = members.nodes().iter().cloned().map(Peer::Node).collect();

        let short_pauses = members.pool().options().short_pauses;
        let name = std::any::type_name_of_val(&function);
        let admission = Admission::new(members.clone());

        let mut options_of_steps = None;
        let start = move |index: usize, own_timeout| -> BoxFuture<'static, _> {
            let options = options_of_steps.get_or_insert_with(|| members.options_of_steps(own_timeout));
            Box::pin(function(members.nodes()[index].clone().with_call_options(options.as_ref())))
        };

        Each::new(peers, timeout, name, Box::new(start)).with_admission(admission).short_pauses(short_pauses)
    }
}
