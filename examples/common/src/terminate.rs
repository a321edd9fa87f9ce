//! Signals to stop a process.

use std::future::{Future, pending};
use std::io;
use std::thread;

use tokio::sync::oneshot;

/// Returns a future that resolves on SIGINT (Ctrl-C) or SIGTERM. This function installs the handlers, before the future is
/// polled.
///
/// # Errors
///
/// The handlers cannot be installed.
pub fn requested() -> io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        Ok(async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        })
    }
    #[cfg(not(unix))]
    Ok(interrupted())
}

/// Resolves on Ctrl-C. It listens from its first poll until it is dropped, and misses any signal outside that time. So poll it
/// before the work that it ends, and keep the same future for all steps of that work.
pub async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        pending::<()>().await;
    }
}

/// Resolves when stdin closes, which also happens when the process at the other end crashes.
pub async fn stdin_closed() {
    let (closed, on_closed) = oneshot::channel();
    // Use a separate thread, because a blocked thread of the runtime would keep the runtime from shutting down.
    let reader = thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = closed.send(());
    });
    if reader.is_err() || on_closed.await.is_err() {
        pending::<()>().await;
    }
}
