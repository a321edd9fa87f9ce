//! The part of a streaming call in [flow control](crate::link::flow): it returns credit as the caller reads.

use crate::call::flight::Call;
use crate::error::NodeErrorKind;
use crate::link::entry::{Entry, RawReply};

impl<Resp> Call<Resp> {
    /// The caller has taken this reply of a streaming call.
    #[inline(never)]
    pub(super) fn read(&self, reply: &RawReply) {
        match (&reply.result, self.id) {
            (Ok(_), _) => self.grant(reply.target, Entry::read),
            (Err(fault), Some(id)) if matches!(fault.kind, NodeErrorKind::Overrun) => {
                self.target(reply.target).channel().cancel(id);
            }
            (Err(_), _) => {}
        }
    }

    /// Of the replies that the caller has not taken, keeps only the newest of each node.
    pub(super) fn keep_newest(&self) {
        if self.is_streaming() {
            self.with(Entry::keep_newest);
            (0..self.size()).for_each(|target| self.grant(target, Entry::grant));
        }
    }

    fn grant(&self, target: usize, due: fn(&mut Entry, usize) -> Option<u64>) {
        if let Some((id, credit)) = self.id.zip(self.with(|entry| due(entry, target)).flatten()) {
            self.target(target).channel().grant(id, credit);
        }
    }
}
