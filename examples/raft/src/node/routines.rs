//! Routines that run only on the leader.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::node::Node;
use crate::node::leadership::Leadership;

/// The delay before restarting a routine after its first panic. It doubles with each further panic.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A boxed routine, so that [`run`] is compiled only once.
pub(crate) type Routine = Box<dyn Fn(LeaderContext) -> BoxFuture<'static, ()> + Send>;

/// Describes the period of leadership in which a routine runs.
#[derive(Clone, Debug)]
pub struct LeaderContext {
    node: Node,
    term: u64,
    epoch: u64,
}

impl LeaderContext {
    /// Returns the local node, which is the leader.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the term in which the node was elected.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns the epoch of this period of leadership. See [`Leadership::Leading`].
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns whether the node is still the confirmed leader in this epoch.
    ///
    /// This is only the local view, which may be out of date. Anything that must not happen once a new leader
    /// has taken over has to go through the log, where terms enforce the order.
    pub fn is_current(&self) -> bool {
        *self.node.leadership().borrow() == Leadership::Leading { term: self.term, epoch: self.epoch }
    }
}

/// Runs a routine whenever the node is the leader, until the node stops.
///
/// The routine's future is dropped as soon as leadership is lost or cannot be confirmed. A routine that
/// returns does not run again until the next epoch. A routine that panics is restarted after a delay.
pub(crate) async fn run(
    node: Node,
    name: &'static str,
    mut leadership: watch::Receiver<Leadership>,
    routine: Routine,
) {
    loop {
        let Ok(leading) = leadership.wait_for(Leadership::is_leading).await.map(|now| now.clone()) else {
            return;
        };
        let Leadership::Leading { term, epoch } = leading else { continue };
        let context = LeaderContext { node: node.clone(), term, epoch };

        let lost = async {
            let mut leadership = leadership.clone();
            // An error means that the node has stopped, which also ends its leadership.
            let _ = leadership.wait_for(|now| *now != leading).await;
        };
        let mut lost = pin!(lost);

        let mut pause = FIRST_PAUSE;
        loop {
            tokio::select! {
                biased;
                () = &mut lost => break,
                ended = AssertUnwindSafe(routine(context.clone())).catch_unwind() => match ended {
                    Ok(()) => {
                        lost.await;
                        break;
                    }
                    Err(panic) => tracing::error!("routine {name} panicked: {}", panic_text(&*panic)),
                }
            }

            tokio::select! {
                biased;
                () = &mut lost => break,
                () = sleep(pause) => pause = (pause * 2).min(LONGEST_PAUSE),
            }
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
