//! The [`Builder`] settings that can be used instead of method options.

use super::Builder;
use crate::model::CallType;
use crate::settings::CallTypeSetting;

impl Builder {
    /// Turns the methods matching `path` into quorum calls, like the `(gorums.quorumcall)` option, but
    /// without editing the file. `.quorumcall(".")` converts every eligible method, including those that
    /// stream their requests or replies.
    ///
    /// The most specific path wins, and an option in the file overrides any path. See [the crate's
    /// documentation](crate#call-types-without-editing-the-file) for all rules.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), gorums_gen::Error> {
    /// gorums_gen::configure()
    ///     .quorumcall(".shop.Store")
    ///     .rpc("Store.Watch")
    ///     .idempotent("Store.Get")
    ///     .compile_protos(&["vendor/shop.proto"], &["vendor"])
    /// # }
    /// ```
    pub fn quorumcall(self, path: impl Into<String>) -> Self {
        self.call_type("quorumcall", CallType::QuorumCall, path.into())
    }

    /// Turns the methods matching `path` into calls to one node, like the `(gorums.rpc)` option. Use it for
    /// streaming methods, or to make an exception to a broader [`quorumcall`](Self::quorumcall).
    pub fn rpc(self, path: impl Into<String>) -> Self {
        self.call_type("rpc", CallType::Rpc, path.into())
    }

    /// Turns the methods matching `path` into one-way messages to all nodes, like the `(gorums.multicast)`
    /// option. It applies only to methods that return `google.protobuf.Empty`. Paths work as for
    /// [`quorumcall`](Self::quorumcall).
    pub fn multicast(self, path: impl Into<String>) -> Self {
        self.call_type("multicast", CallType::Multicast, path.into())
    }

    /// Turns the methods matching `path` into one-way messages to one node, like the `(gorums.unicast)`
    /// option. It applies only to methods that return `google.protobuf.Empty`. Paths work as for
    /// [`quorumcall`](Self::quorumcall).
    pub fn unicast(self, path: impl Into<String>) -> Self {
        self.call_type("unicast", CallType::Unicast, path.into())
    }

    /// Allows gorums to resend requests to the methods matching `path`, like
    /// `idempotency_level = IDEMPOTENT`. An `idempotency_level` in the file takes precedence.
    ///
    /// This setting does not change which methods get gorums code.
    pub fn idempotent(mut self, path: impl Into<String>) -> Self {
        self.settings.idempotent.push(path.into());
        self
    }

    /// Lets handlers for the methods matching `path` run concurrently, like the `(gorums.concurrent)` option:
    /// they start in order, but later requests do not wait for them. Use it for files shared with Gorums for
    /// Go, which does not recognize the option.
    pub fn concurrent(mut self, path: impl Into<String>) -> Self {
        self.settings.concurrent.push(path.into());
        self
    }

    /// Lets handlers for the methods matching `path` run in parallel, like the `(gorums.parallel)` option:
    /// each runs entirely in its own task, so later requests may overtake it. Implies
    /// [`concurrent`](Self::concurrent).
    pub fn parallel(mut self, path: impl Into<String>) -> Self {
        self.settings.parallel.push(path.into());
        self
    }

    fn call_type(mut self, name: &'static str, call_type: CallType, path: String) -> Self {
        self.settings.call_types.push(CallTypeSetting { name, call_type, path });
        self
    }
}
