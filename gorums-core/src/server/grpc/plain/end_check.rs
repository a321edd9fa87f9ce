//! Distinguishes the real end of an upload from a stream reset that the host server hides.
//!
//! hyper ends a body without an error if its stream is reset with `NO_ERROR`. However, it also checks for a
//! reset whenever the response future is pending, and drops that future if it finds one. The end is therefore
//! real if the response future survives one more poll.

use std::convert::Infallible;
use std::future::pending;

use tokio::sync::oneshot;
use tokio::task::yield_now;

/// The half of the end-of-upload check that the request body's reader holds.
pub(super) struct EndCheck {
    question: Option<oneshot::Sender<()>>,
    answer: oneshot::Receiver<()>,
}

impl EndCheck {
    /// Creates the check and its other half, which the response future must poll.
    pub(super) fn new() -> (Self, impl Future<Output = Infallible>) {
        let (question, asked) = oneshot::channel();
        let (confirmation, answer) = oneshot::channel();

        let confirming = async move {
            if asked.await.is_ok() {
                yield_now().await;
                // The handler may have stopped reading in the meantime.
                let _ = confirmation.send(());
            }
            pending().await
        };

        (Self { question: Some(question), answer }, confirming)
    }

    /// Whether the call is still open now that its body has ended. Cancel safe, but must not be called again
    /// after it has returned.
    pub(super) async fn is_call_open(&mut self) -> bool {
        self.question.take().is_none_or(|question| question.send(()).is_ok())
            && (&mut self.answer).await.is_ok()
    }
}
