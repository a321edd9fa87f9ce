//! The settings of a [`Builder`] that take the place of method options.

use super::Builder;
use crate::model::CallType;
use crate::settings::CallTypeSetting;

impl Builder {
    /// Makes the methods that a path matches quorum calls, like the `(gorums.quorumcall)` option, but without editing the
    /// file. `.quorumcall(".")` converts every method that it can, including those that stream their requests or replies.
    ///
    /// The most specific path wins, and an option in the file wins over any path. See [the crate's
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

    /// Makes the methods that a path matches calls to one node, like the `(gorums.rpc)` option. Use it for streaming methods,
    /// or to make an exception to a broader [`quorumcall`](Self::quorumcall).
    pub fn rpc(self, path: impl Into<String>) -> Self {
        self.call_type("rpc", CallType::Rpc, path.into())
    }

    /// Makes the methods that a path matches one-way messages to all nodes, like the `(gorums.multicast)` option. It applies
    /// only to methods that return `google.protobuf.Empty`. Paths work as for [`quorumcall`](Self::quorumcall).
    pub fn multicast(self, path: impl Into<String>) -> Self {
        self.call_type("multicast", CallType::Multicast, path.into())
    }

    /// Makes the methods that a path matches one-way messages to one node, like the `(gorums.unicast)` option. It applies only
    /// to methods that return `google.protobuf.Empty`. Paths work as for [`quorumcall`](Self::quorumcall).
    pub fn unicast(self, path: impl Into<String>) -> Self {
        self.call_type("unicast", CallType::Unicast, path.into())
    }

    /// Allows gorums to resend the requests of the methods that a path matches, like `idempotency_level = IDEMPOTENT`. If a
    /// method has an `idempotency_level` in the file, that wins.
    ///
    /// This setting does not change which methods get gorums code.
    pub fn idempotent(mut self, path: impl Into<String>) -> Self {
        self.settings.idempotent.push(path.into());
        self
    }

    /// Lets handlers of the methods that a path matches run concurrently, like the option
    /// `(gorums.concurrent)`: they start in order, but later requests do not wait for them. Use it for files
    /// that are shared with Gorums for Go, which does not know the option.
    pub fn concurrent(mut self, path: impl Into<String>) -> Self {
        self.settings.concurrent.push(path.into());
        self
    }

    /// Lets handlers of the methods that a path matches run in parallel, like the option `(gorums.parallel)`: each runs in a
    /// task of its own from its first line, so later requests may overtake it. This includes [`concurrent`](Self::concurrent).
    pub fn parallel(mut self, path: impl Into<String>) -> Self {
        self.settings.parallel.push(path.into());
        self
    }

    fn call_type(mut self, name: &'static str, call_type: CallType, path: String) -> Self {
        self.settings.call_types.push(CallTypeSetting { name, call_type, path });
        self
    }
}
