//! The calls that are compared between the old and the fresh configuration.

use std::error::Error;

use futures_util::{StreamExt, TryStreamExt, stream};
use gorums::{Configuration, Node, Stage, quorum};

use super::node::{WorkClient, WorkNodeClient};
use crate::draw::{number, one_of};
use crate::messages::padding;
use crate::{KIB, MS};

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Majority,
    All,
    Staged,
    /// A staged call whose rule does more than count replies.
    StagedMatching,
    Failover,
    Each,
    StagedEach,
    Multicast,
    Stream,
    Upload,
}

#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub kind: Kind,
    stage: Stage,
    /// How long a healthy handler takes.
    millis: u64,
    bytes: usize,
}

impl Call {
    pub const KINDS: [Kind; 10] = [
        Kind::Majority,
        Kind::All,
        Kind::Staged,
        Kind::StagedMatching,
        Kind::Failover,
        Kind::Each,
        Kind::StagedEach,
        Kind::Multicast,
        Kind::Stream,
        Kind::Upload,
    ];

    pub fn draw() -> Self {
        Self {
            kind: one_of(&Self::KINDS),
            stage: one_of(&[Stage::balanced(), Stage::balanced_after(200 * MS), Stage::balanced()]),
            millis: number(0..=3) as u64,
            bytes: one_of(&[0, 0, 0, 16 * KIB]),
        }
    }

    /// Returns whether G12 guarantees that this call regains the latency of a fresh configuration. Failovers
    /// are exempt, because they do not return to a node that was slow.
    pub fn regains_its_latency(self) -> bool {
        !matches!(self.kind, Kind::Failover)
    }

    pub async fn make(self, nodes: &Configuration) -> Result<(), Box<dyn Error>> {
        let Self { stage, millis, .. } = self;
        let data = padding(self.bytes);
        let work = || nodes.work(millis, 0, data.clone());
        let each = || nodes.each(|node: Node| WorkNodeClient::work(&node, millis, 0, data.clone()));

        match self.kind {
            Kind::Majority => work().majority().await?,
            Kind::All => work().all().await?,
            Kind::Staged => work().staged(stage).majority().await?,
            Kind::StagedMatching => {
                work().staged(stage).decide(quorum::matching(nodes.len() / 2 + 1)).await?;
            }
            Kind::Failover => {
                let first = &nodes.nodes()[0];
                WorkNodeClient::work(first, millis, first.id().get(), data.clone()).failover(nodes).await?;
            }
            Kind::Each => each().majority().await?,
            Kind::StagedEach => each().staged(stage).majority().await?,
            Kind::Multicast => nodes.note(data.clone()).all().await?,
            Kind::Stream => {
                nodes.list(millis).send().map(|reply| reply.result).try_collect::<Vec<_>>().await?;
            }
            Kind::Upload => nodes.store(stream::repeat(data.clone()).take(2)).majority().await?,
        }
        Ok(())
    }
}
