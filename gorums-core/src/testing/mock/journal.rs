//! Records the requests that a test's mocks receive, so that a timed-out wait can report what arrived
//! instead.

use std::any::Any;
use std::cell::RefCell;
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use tokio::time::timeout;

use crate::id::NodeId;
use crate::server::handler::replier::panic_text;
use crate::util::sync::Mutex;

/// How long a test waits for a request.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The state shared by all mock methods on all nodes in a test.
#[derive(Clone, Default)]
pub(super) struct Journal {
    methods: Arc<Mutex<Vec<Weak<dyn Recorded>>>>,
    /// The first panic in any of the test's answer closures.
    panic: Arc<OnceLock<String>>,
}

/// A mock method that records its requests.
pub(super) trait Recorded: Send + Sync {
    /// Describes the requests received so far, or returns `None` if there are none.
    fn summary(&self) -> Option<String>;
}

thread_local! {
    /// The node whose mock is being constructed, and the journal that its methods should use.
    static UNDER_CONSTRUCTION: RefCell<Option<(NodeId, Journal)>> = const { RefCell::new(None) };
}

impl Journal {
    /// Constructs a node's mock with `make`, and attaches the mock's methods to this journal.
    pub(super) fn build_mock<M>(&self, node: NodeId, make: impl FnOnce() -> M) -> M {
        UNDER_CONSTRUCTION.set(Some((node, self.clone())));
        let mock = make();
        UNDER_CONSTRUCTION.set(None);
        mock
    }

    /// Returns the node id and journal for a method that is being constructed. A standalone method has no
    /// node, and gets a new journal.
    pub(super) fn for_new_method() -> (Option<NodeId>, Self) {
        let (node, journal) = UNDER_CONSTRUCTION.with_borrow(Option::clone).unzip();
        (node, journal.unwrap_or_default())
    }

    pub(super) fn add(&self, method: Weak<dyn Recorded>) {
        self.methods.lock().push(method);
    }

    /// Records a closure's panic. The test would not see it otherwise, because the server catches handler
    /// panics.
    pub(super) fn record_panic(&self, method: &str, panic: &(dyn Any + Send)) {
        // Keep only the first panic.
        let _ = self.panic.set(format!("the mock of {method} panicked: {}", panic_text(panic)));
    }

    /// Re-raises a closure's panic, if there was one, unless the thread is already panicking.
    pub(super) fn propagate_panic(&self) {
        if let Some(panic) = self.panic.get().filter(|_| !thread::panicking()) {
            panic!("{panic}");
        }
    }

    /// Waits for `request`, and panics on timeout. `what` describes the request in the panic message.
    pub(super) async fn wait_for<F: Future>(&self, what: &str, request: F) -> F::Output {
        timeout(WAIT_TIMEOUT, request).await.unwrap_or_else(|_| panic!("{}", self.timeout_message(what)))
    }

    /// Builds a message that names the missing request and lists the requests that did arrive.
    fn timeout_message(&self, what: &str) -> String {
        let methods: Vec<_> = self.methods.lock().iter().filter_map(Weak::upgrade).collect();
        let summaries: Vec<_> = methods.iter().filter_map(|method| method.summary()).collect();
        if summaries.is_empty() {
            return format!("waited {WAIT_TIMEOUT:?} for {what}, but no requests arrived");
        }
        format!(
            "waited {WAIT_TIMEOUT:?} for {what}, but only these requests arrived:\n{}",
            summaries.join("\n")
        )
    }
}
