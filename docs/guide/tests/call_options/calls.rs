//! The kinds of call, and how to make each of them.

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use gorums::testing::catalog::CallKind;
use gorums::{CallOptions, Each, NodeError, Replies, Stage};

use crate::nodes::{SECOND, WorkClient, WorkNodeClient, World};
use crate::probes::Probe;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Row {
    Rpc,
    Failover,
    Unicast,
    Multicast,
    QuorumCall,
    Staged,
    Correctable,
    MembersCall,
    Stream,
    CorrectableStream,
    NodeStream,
    Upload,
    QuorumUpload,
    Each,
    StagedEach,
    Step,
    Peers,
    Clients,
    Caller,
}

impl Row {
    /// The rows for callbacks, which are calls over a connection that the callee opened.
    pub const CALLBACKS: &[Self] = &[Self::Peers, Self::Clients, Self::Caller];

    /// Returns the rows for a kind of call. The match is exhaustive, so a new kind does not compile until it
    /// has a row.
    pub fn of(kind: CallKind) -> &'static [Self] {
        match kind {
            CallKind::Rpc => &[Self::Rpc, Self::Failover],
            CallKind::Unicast => &[Self::Unicast],
            CallKind::Multicast => &[Self::Multicast],
            CallKind::QuorumCall => &[Self::QuorumCall, Self::Staged, Self::Correctable, Self::MembersCall],
            CallKind::StreamingQuorumCall => &[Self::Stream, Self::CorrectableStream, Self::NodeStream],
            CallKind::Upload => &[Self::Upload],
            CallKind::QuorumUpload => &[Self::QuorumUpload],
            CallKind::Each => &[Self::Each, Self::StagedEach, Self::Step],
        }
    }
}

impl World {
    /// Returns the call for this row. The future starts the call when it is first polled, and resolves to
    /// whether it succeeded.
    pub fn call(&self) -> LocalBoxFuture<'_, bool> {
        let Self { nodes, node, .. } = self;
        let options = if self.is_set_on_call { self.probe.options() } else { CallOptions::new() };
        let stage = Stage::balanced();
        let chunks = || stream::iter([1, 2]);

        Box::pin(async move {
            match self.kind_of_call() {
                Row::Rpc => node.ask().options(options).await.is_ok(),
                Row::Failover => node.ask().options(options).failover(nodes).await.is_ok(),
                Row::Unicast => node.tell().options(options).await.is_ok(),
                Row::Multicast => nodes.tell().options(options).all().await.is_ok(),
                Row::QuorumCall => nodes.ask().options(options).majority().await.is_ok(),
                Row::Staged => nodes.ask().options(options).staged(stage).majority().await.is_ok(),
                Row::Correctable => nodes.ask().options(options).correctable(2).done().await.is_ok(),
                Row::MembersCall => {
                    let members = self.members.as_ref().unwrap();
                    members.call(|nodes| nodes.ask().options(options.clone())).majority().await.is_ok()
                }
                Row::Stream => is_complete(nodes.watch().options(options).send()).await,
                Row::CorrectableStream => nodes.watch().options(options).correctable(3).done().await.is_ok(),
                Row::NodeStream => is_complete(node.watch().options(options).send()).await,
                Row::Upload => node.put(chunks()).options(options).await.is_ok(),
                Row::QuorumUpload => nodes.put(chunks()).options(options).majority().await.is_ok(),
                Row::Each => self.each().majority().await.is_ok(),
                Row::StagedEach => self.each().staged(stage).majority().await.is_ok(),
                Row::Step => {
                    let each = nodes.each(|node| node.ask().options(options.clone()));
                    each.no_timeout().majority().await.is_ok()
                }
                Row::Peers | Row::Clients | Row::Caller => {
                    unreachable!("`kind_of_call` maps callbacks to other rows")
                }
            }
        })
    }

    /// Returns the kind of call to make. A callback can be any kind of call, so this picks one that supports
    /// the option.
    fn kind_of_call(&self) -> Row {
        match (self.row, self.probe) {
            (Row::Peers | Row::Clients, Probe::Overflow) => Row::Multicast,
            (Row::Peers | Row::Clients, Probe::Mailbox) => Row::Stream,
            (Row::Peers | Row::Clients, _) => Row::QuorumCall,
            (Row::Caller, Probe::Overflow) => Row::Unicast,
            (Row::Caller, Probe::Mailbox) => Row::NodeStream,
            (Row::Caller, _) => Row::Rpc,
            (row, _) => row,
        }
    }

    /// Returns an `each` call whose steps use separate connections, so that the option does not apply to the
    /// steps.
    fn each(&self) -> Each<'static, (), NodeError> {
        let plain = self.plain.clone();
        let each = self.nodes.each(move |node| plain.node(node.id()).unwrap().ask().no_timeout());

        match self.probe {
            _ if !self.is_set_on_call => each,
            Probe::Timeout => each.timeout(30 * SECOND),
            Probe::NoTimeout => each.no_timeout(),
            Probe::Essential => each.essential(true),
            // The only other option that `Each` supports is `retry`.
            probe => probe.retry().into_iter().fold(each, Each::retry),
        }
    }
}

async fn is_complete(updates: Replies<u32>) -> bool {
    updates.collect::<Vec<_>>().await.iter().all(|update| update.result.is_ok())
}
