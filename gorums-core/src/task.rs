//! Starts the library's tasks. They all have one type, because Tokio compiles its scheduler anew for each type of task.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs a task on the current runtime.
pub(crate) fn spawn(task: Task) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

pub(crate) fn spawn_on(runtime: &Handle, task: Task) -> JoinHandle<()> {
    runtime.spawn(task)
}
