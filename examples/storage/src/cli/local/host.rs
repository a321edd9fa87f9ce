//! A per-node runtime that can be frozen, much as SIGSTOP freezes a process.

use std::io;
use std::sync::mpsc;

use common::boxed;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

/// Runs a node's tasks on a single thread.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) handle: Handle,
    /// `None` only during shutdown.
    runtime: Option<Runtime>,
    /// While the node is paused, its thread is blocked until this sender is dropped.
    pause: Option<mpsc::Sender<()>>,
}

impl Host {
    pub(super) fn new() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime), pause: None })
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Blocks the node's thread, and returns once none of its tasks is running.
    pub(super) async fn pause(&mut self) {
        let (pause, resumed) = mpsc::channel();
        let (blocked, on_blocked) = oneshot::channel::<()>();
        self.pause = Some(pause);

        // Neither channel carries a message. Each signals by being closed.
        self.handle.spawn(boxed(async move {
            drop(blocked);
            let _ = resumed.recv();
        }));
        let _ = on_blocked.await;
    }

    pub(super) fn resume(&mut self) {
        self.pause = None;
    }

    /// Waits until all tasks have been dropped, and their files and sockets closed.
    pub(super) async fn shutdown(mut self) {
        self.resume();
        let runtime = self.runtime.take();
        // This fails only if the program's own runtime is shutting down.
        let _ = tokio::task::spawn_blocking(|| drop(runtime)).await;
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // Dropping a runtime normally blocks, which panics inside a task.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
