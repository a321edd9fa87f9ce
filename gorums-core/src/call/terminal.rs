//! Terminals such as `majority()`, and the compiler error for a quorum call that is awaited without one.

use std::marker::PhantomData;

/// No type implements this trait, so a [`QuorumCall`](crate::QuorumCall) is not a future. If you await one
/// without a terminal, the compiler prints the messages below.
#[diagnostic::on_unimplemented(
    message = "this call does not specify how many nodes to wait for",
    label = "add `.majority()`, `.all()` or another terminal before `.await`",
    note = "to read a value, add `.newest()`; to continue without waiting, call `.send()`"
)]
pub trait HasTerminal {}

/// A call without a terminal. This has to be a separate type: for the call itself, the compiler would only
/// say that it is not a future.
pub struct WithoutTerminal<Req, Resp>(PhantomData<(Req, Resp)>);

/// Generates the terminals, such as `majority()`. The call type needs `wait_for_quorum` and `decide` methods.
macro_rules! terminals {
    ($req:ty) => {
        /// Waits for the first successful reply.
        ///
        /// ```
        /// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
        /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
        /// let fastest = nodes.read(()).first().await?;
        /// # Ok(()) }
        /// ```
        pub fn first(self) -> QuorumFuture<$req, Resp> {
            self.wait_for_quorum(Quorum::First)
        }

        /// Waits for successful replies from more than half of the nodes, and returns the newest of them if
        /// they are [`Versioned`], or else the first.
        ///
        /// ```
        /// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
        /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
        /// nodes.write(7).majority().await?; // two of three nodes have stored it
        /// # Ok(()) }
        /// ```
        pub fn majority(self) -> QuorumFuture<$req, Resp> {
            self.wait_for_quorum(Quorum::Majority)
        }

        /// Waits for successful replies from every node, and returns the newest of them if they are
        /// [`Versioned`], or else the first.
        ///
        /// ```
        /// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
        /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
        /// nodes.write(7).all().await?; // fails if any node is down
        /// # Ok(()) }
        /// ```
        pub fn all(self) -> QuorumFuture<$req, Resp> {
            self.wait_for_quorum(Quorum::All)
        }

        /// Waits for successful replies from `replies` nodes, and returns the newest of them if they are
        /// [`Versioned`], or else the first.
        ///
        /// ```
        /// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
        /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
        /// nodes.write(7).threshold(2).await?; // goes to every node, and waits for two
        /// # Ok(()) }
        /// ```
        pub fn threshold(self, replies: usize) -> QuorumFuture<$req, Resp> {
            self.wait_for_quorum(Quorum::Threshold(replies))
        }

        /// Waits until a quorum function has decided. The function is called after each reply, with all
        /// replies so far.
        ///
        /// ```
        /// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
        /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
        /// let at_least_seven = |replies: &mut gorums::ReplySet<u64>| {
        ///     replies.successes().map(|(_, value)| *value).find(|value| *value >= 7)
        /// };
        /// let value = nodes.read(()).quorum(at_least_seven).await?;
        /// # Ok(()) }
        /// ```
        pub fn quorum<F: QuorumFunction<Resp>>(
            self,
            function: F,
        ) -> QuorumFuture<$req, Resp, FunctionRule<Resp, F>> {
            self.decide(FunctionRule::new(function))
        }
    };
}
pub(super) use terminals;
