//! Records which nodes answered an operation, and how quickly.

use std::collections::BTreeMap;
use std::time::Duration;

use gorums::{NodeId, QuorumCall};
use tokio::sync::watch;
use tokio::time::Instant;

/// The reply times for the latest read or write on a [timed](crate::Store::timed) store. Only successful
/// replies count. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub struct ReplyTimes(watch::Sender<Round>);

#[derive(Debug, Default)]
struct Round {
    /// The call's sequence number, used to ignore late replies to earlier calls.
    number: u64,
    times: BTreeMap<NodeId, Duration>,
}

impl ReplyTimes {
    /// Returns the nodes that have answered so far, and how long each one took.
    pub fn by_node(&self) -> BTreeMap<NodeId, Duration> {
        self.0.borrow().times.clone()
    }

    /// Records the reply times for `call`, replacing the previous call's.
    pub(crate) fn record<Req: Clone + 'static, Resp: 'static>(
        &self,
        call: QuorumCall<Req, Resp>,
    ) -> QuorumCall<Req, Resp> {
        let round = self.0.clone();
        let sent = Instant::now();
        let mut number = 0;
        round.send_modify(|round| {
            number = round.number + 1;
            *round = Round { number, times: BTreeMap::new() };
        });

        call.map_reply(move |reply, node| {
            round.send_modify(|round| {
                if reply.is_ok() && round.number == number {
                    round.times.insert(node.id(), sent.elapsed());
                }
            });
            reply
        })
    }
}
