//! What has come to the fake nodes of a test, for a test that waits for something else in vain.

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
const PATIENCE: Duration = Duration::from_secs(60);

/// The fake methods that belong together: those of all nodes of a test.
#[derive(Clone, Default)]
pub(super) struct Journal {
    methods: Arc<Mutex<Vec<Weak<dyn Recorded>>>>,
    /// The first panic of a closure that answers for a method.
    panic: Arc<OnceLock<String>>,
}

/// A fake method that records its requests.
pub(super) trait Recorded: Send + Sync {
    /// The requests that have arrived, as text; `None` without any.
    fn came(&self) -> Option<String>;
}

thread_local! {
    /// The node whose mock is being made, and the journal of its methods.
    static MAKING: RefCell<Option<(NodeId, Journal)>> = const { RefCell::new(None) };
}

impl Journal {
    /// Makes the mock of a node, whose methods then find this journal.
    pub(super) fn of_node<M>(&self, node: NodeId, make: impl FnOnce() -> M) -> M {
        MAKING.set(Some((node, self.clone())));
        let mock = make();
        MAKING.set(None);
        mock
    }

    /// The node and the journal of a method that is being made. One that is made by itself has neither.
    pub(super) fn of_new_method() -> (Option<NodeId>, Self) {
        let (node, journal) = MAKING.with_borrow(Option::clone).unzip();
        (node, journal.unwrap_or_default())
    }

    pub(super) fn add(&self, method: Weak<dyn Recorded>) {
        self.methods.lock().push(method);
    }

    /// Notes a panic that the test would not see: the server catches it, as that of any handler.
    pub(super) fn panicked(&self, method: &str, panic: &(dyn Any + Send)) {
        // Fails if it is not the first.
        let _ = self.panic.set(format!("the mock of {method} panicked: {}", panic_text(panic)));
    }

    /// Panics if a closure has, unless the test fails anyway.
    pub(super) fn pass_on_panic(&self) {
        if let Some(panic) = self.panic.get().filter(|_| !thread::panicking()) {
            panic!("{panic}");
        }
    }

    /// Waits for `what`. Panics if it does not come.
    pub(super) async fn wait_for<F: Future>(&self, what: &str, request: F) -> F::Output {
        timeout(PATIENCE, request).await.unwrap_or_else(|_| panic!("{}", self.in_vain(what)))
    }

    /// Says that `what` has not come, and what has.
    fn in_vain(&self, what: &str) -> String {
        let methods: Vec<_> = self.methods.lock().iter().filter_map(Weak::upgrade).collect();
        let came: Vec<_> = methods.iter().filter_map(|method| method.came()).collect();
        if came.is_empty() {
            return format!("waited {PATIENCE:?} for {what}, and nothing has come at all");
        }
        format!("waited {PATIENCE:?} for {what}, and only these have come:\n{}", came.join("\n"))
    }
}
