//! The unread replies of a streaming call: bounded by a window for each node, or by the mailbox that the caller chose.

use std::collections::VecDeque;

use super::{Effect, Entry, Mode, Progress, RawReply};
use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind};
use crate::link::flow::{MAX_WINDOW, Window};
use crate::link::ids::{Ordinal, Target};
use crate::wire::signal::{REPLY_CREDIT, cost};

/// What happens when the [mailbox](crate::StreamingCall::mailbox) of a streaming call is full.
///
/// ```
/// # use gorums_core as gorums;
/// # trait Register { fn follow(&self, _: ()) -> gorums::StreamingCall<(), u64>; }
/// # async fn run(nodes: impl Register) {
/// use gorums::MailboxOverflow;
///
/// // If this caller is slow, it sees only the newest value of each node.
/// let mut values = nodes.follow(()).mailbox(1, MailboxOverflow::KeepNewest).send();
/// while let Some(value) = values.next().await {
///     println!("{value:?}");
/// }
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MailboxOverflow {
    /// The call fails with [`NodeErrorKind::Overrun`] on every node, so that nothing is lost unnoticed.
    Fail,
    /// A newer reply replaces an older one of the same node. The newest reply of each node is always kept, even
    /// beyond the limit.
    KeepNewest,
}

#[derive(Debug)]
pub(super) struct Windows {
    of_targets: Vec<Window>,
    /// The credit, in bytes, that each unread reply has used, in order of arrival.
    costs: VecDeque<usize>,
}

impl Entry {
    pub(crate) fn is_streaming(&self) -> bool {
        matches!(self.mode, Mode::Streaming { .. })
    }

    /// Whether the call has failed because its replies were not taken in time.
    pub(crate) fn is_overrun(&self) -> bool {
        self.is_overrun
    }

    /// Returns how many replies were replaced by newer ones since the last call of this method.
    pub(crate) fn take_replaced_count(&mut self) -> usize {
        std::mem::take(&mut self.replaced)
    }

    /// Ends the replies of one node without an error.
    pub(super) fn end_streamed(&mut self, target: Target) -> Effect {
        self.end_request(target, Progress::Replied);
        Effect { taken: true, wake: if self.open == 0 { self.waker.take() } else { None } }
    }

    /// From now on only the newest reply of each target is kept. To be followed by a [`grant`](Self::grant) to each.
    pub(crate) fn keep_only_newest_replies(&mut self) {
        if let Mode::Streaming { mailbox } = &mut self.mode {
            *mailbox = Some((1, MailboxOverflow::KeepNewest));
        }
    }

    /// Records that the caller has taken a reply of this target. Returns the credit to grant.
    pub(crate) fn read(&mut self, target: Target) -> Option<u64> {
        let Mode::Streaming { mailbox: None } = self.mode else { return None };
        let windows = self.windows();
        windows.of_targets[target.index()].read(windows.costs.pop_front()?);
        self.grant(target)
    }

    /// Records that the node with this ordinal has run out of credit. Returns the credit to grant.
    pub(crate) fn blocked(&mut self, ordinal: Ordinal) -> Option<u64> {
        let target = self.target_of(ordinal)?;
        self.windows().of_targets[target.index()].blocked();
        self.grant(target)
    }

    /// Returns the credit to send to a target now, if any. A call with a mailbox grants unlimited credit.
    pub(crate) fn grant(&mut self, target: Target) -> Option<u64> {
        let (is_in_flight, open) = (self.progress(target).is_in_flight(), self.open as usize);
        let window = &mut self.windows.as_mut()?.of_targets[target.index()];
        let credit = if let Mode::Streaming { mailbox: None } = self.mode {
            window.grant(open)
        } else {
            window.grant_unlimited()
        };
        credit.filter(|_| is_in_flight)
    }

    fn windows(&mut self) -> &mut Windows {
        let of_targets = || vec![Window::new(REPLY_CREDIT); self.records.len()];
        self.windows
            .get_or_insert_with(|| Box::new(Windows { of_targets: of_targets(), costs: VecDeque::new() }))
    }

    /// Stores a streamed reply, within the limit of the mailbox or window. `local_len` is the encoded size of a payload
    /// that comes from this process.
    #[inline(never)]
    pub(super) fn push_streamed(&mut self, target: Target, mut payload: Payload, local_len: usize) -> Effect {
        match self.mode {
            Mode::Streaming { mailbox: Some((limit, _)) } if self.replies.len() < limit.max(1) => {}
            Mode::Streaming { mailbox: Some((_, MailboxOverflow::Fail)) } => {
                return self.fail_with_overrun(Target::all(self.records.len()));
            }
            Mode::Streaming { mailbox: Some((_, MailboxOverflow::KeepNewest)) } => {
                let older = self.replies.iter().position(|old| old.target == target && old.result.is_ok());
                if let Some(older) = older {
                    self.replies.remove(older);
                    self.replaced += 1;
                }
            }
            _ => {
                let Windows { of_targets, costs } = self.windows();
                let (window, mut len) = (&mut of_targets[target.index()], local_len);
                // Only a node that ignores its credit can fill the largest window. Fail its request, to bound the
                // memory.
                if window.unread() >= MAX_WINDOW {
                    return self.fail_with_overrun([target]);
                }
                if let Payload::Encoded(bytes) = &mut payload {
                    window.detach(bytes);
                    len = bytes.len();
                }
                window.arrived(cost(len));
                costs.push_back(cost(len));
            }
        }
        self.replies.push_back(RawReply { target, result: Ok(payload) });
        Effect { taken: true, wake: self.waker.take() }
    }

    fn fail_with_overrun(&mut self, targets: impl IntoIterator<Item = Target>) -> Effect {
        self.is_overrun = true;
        for target in targets {
            if self.progress(target).is_unfinished() {
                self.end_request(target, Progress::Failed);
                let result = Err(Fault::sent(NodeErrorKind::Overrun, None));
                self.replies.push_back(RawReply { target, result });
            }
        }
        Effect { taken: true, wake: self.waker.take() }
    }
}
