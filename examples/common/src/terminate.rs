//! Futures that resolve when the process should stop.

use std::future::{Future, pending};
use std::io;
use std::thread;

use tokio::sync::oneshot;

/// Returns a future that resolves on SIGINT (Ctrl-C) or SIGTERM. The signal handlers are installed
/// immediately, rather than on the first poll.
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

/// Resolves on Ctrl-C. The future only sees signals that arrive between its first poll and its drop, so poll
/// it before starting the work that it should interrupt, and reuse it for every step of that work.
pub async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        pending::<()>().await;
    }
}

/// Resolves when stdin closes, which also happens when the process at the other end crashes.
pub async fn stdin_closed() {
    let (closed, on_closed) = oneshot::channel();
    // Use a dedicated thread, because a blocked runtime thread would keep the runtime from shutting down.
    let reader = thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = closed.send(());
    });

    if reader.is_err() || on_closed.await.is_err() {
        pending::<()>().await;
    }
}
