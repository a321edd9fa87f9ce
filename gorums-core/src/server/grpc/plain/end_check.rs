//! Tells the end of an upload from a reset that the host of a mounted server hides.
//!
//! hyper ends a body without an error if its stream is reset with `NO_ERROR`. But it also looks for a reset whenever the future of the
//! response is pending, and drops that future if it finds one. So an end is real if that future outlives one more poll.

use std::convert::Infallible;
use std::future::pending;

use tokio::sync::oneshot;
use tokio::task::yield_now;

/// The side of the check that reads the body.
pub(super) struct EndCheck {
    question: Option<oneshot::Sender<()>>,
    answer: oneshot::Receiver<()>,
}

impl EndCheck {
    /// Also returns the other side, which has to be polled by the future of the response.
    pub(super) fn new() -> (Self, impl Future<Output = Infallible>) {
        let ((question, asked), (confirmation, answer)) = (oneshot::channel(), oneshot::channel());
        let confirming = async move {
            if asked.await.is_ok() {
                yield_now().await;
                // The handler may have stopped reading meanwhile.
                let _ = confirmation.send(());
            }
            pending().await
        };
        (Self { question: Some(question), answer }, confirming)
    }

    /// Whether the call is still open now that its body has ended. Cancel safe, but must not be called again after it has returned.
    pub(super) async fn is_call_open(&mut self) -> bool {
        self.question.take().is_none_or(|question| question.send(()).is_ok())
            && (&mut self.answer).await.is_ok()
    }
}
