//! The ABD register on simulated disks. Each run can enable one planted bug.

use std::io;

use gorums::testing::sim::{File, Sim};
use gorums::{Configuration, QuorumError, Server, ServerContext, Status};
use prost::Message;
use protocols::abd::{Register, RegisterClient, RegisterServer, Tagged, Timestamp};
use tokio::sync::Mutex;

use super::{open, workload};
use crate::abd::Op;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    NoWriteBack,
    /// A read returns as soon as one node has stored its write-back.
    ShortWriteBack,
    TimestampWithoutWriter,
    /// A writer reuses the timestamp of its failed write.
    TimestampReused,
    /// A node stores a value that is older than its own.
    OlderValueStored,
    AckBeforeSync,
    /// A node empties its file before it writes the new value, and treats a torn file as empty.
    TruncateThenWrite,
    /// A node answers other requests with a value that it is still syncing.
    UnsyncedValueVisible,
}

pub const BUGS: &[Bug] = &[
    Bug::NoWriteBack,
    Bug::ShortWriteBack,
    Bug::TimestampWithoutWriter,
    Bug::OlderValueStored,
    Bug::AckBeforeSync,
    Bug::TruncateThenWrite,
    Bug::TimestampReused,
];
pub const HARD_BUGS: &[Bug] = &[Bug::UnsyncedValueVisible];

pub async fn script(sim: Sim, bug: Option<Bug>) {
    for id in 1..=3 {
        sim.node(id, async move |host| {
            let replica = Replica { file: Mutex::new(open(&host, "value")), bug };
            host.serve(Server::builder().add_service(RegisterServer::new(replica))).await
        });
    }

    sim.workload(workload().tolerates(1), async move |client| {
        let nodes = client.host().configuration().connect_lazy()?;
        let writer = if bug == Some(Bug::TimestampWithoutWriter) { 0 } else { client.id().into() };
        let mut register = Client { nodes, last: Timestamp { number: 0, writer }, bug };
        client.run(async |op| register.execute(op).await).await
    })
    .await;
}

struct Replica {
    /// Locked during a sync, so that no query sees a value that may still be lost.
    file: Mutex<File>,
    bug: Option<Bug>,
}

impl Replica {
    fn load(&self, file: &File) -> io::Result<Tagged> {
        match Tagged::decode(&file.read()?[..]) {
            Err(_) if self.bug == Some(Bug::TruncateThenWrite) => Ok(Tagged::default()),
            tagged => Ok(tagged?),
        }
    }
}

impl Register for Replica {
    async fn query(&self, _: &ServerContext, (): ()) -> Result<Tagged, Status> {
        Ok(self.load(&*self.file.lock().await)?)
    }

    async fn store(&self, _: &ServerContext, new: Tagged) -> Result<(), Status> {
        let file = self.file.lock().await;
        if new.timestamp <= self.load(&file)?.timestamp && self.bug != Some(Bug::OlderValueStored) {
            return Ok(());
        }

        if self.bug == Some(Bug::TruncateThenWrite) {
            file.set_len(0)?;
            file.append(&new.encode_to_vec())?;
        } else {
            file.replace(&new.encode_to_vec())?;
        }

        if self.bug == Some(Bug::AckBeforeSync) {
            let file = file.clone();
            tokio::spawn(async move { file.sync().await });
            return Ok(());
        }
        if self.bug == Some(Bug::UnsyncedValueVisible) {
            let unlocked = file.clone();
            drop(file);
            return Ok(unlocked.sync().await?);
        }
        Ok(file.sync().await?)
    }
}

struct Client {
    nodes: Configuration,
    /// The timestamp of this client's last write.
    last: Timestamp,
    bug: Option<Bug>,
}

impl Client {
    async fn execute(&mut self, op: Op) -> Result<u64, QuorumError> {
        let mut tagged = self.nodes.query(()).newest().await?;
        let mut needed = self.nodes.len() / 2 + 1;

        match (op, self.bug) {
            (Op::Read, Some(Bug::NoWriteBack)) => return Ok(tagged.value),
            (Op::Read, Some(Bug::ShortWriteBack)) => needed = 1,
            (Op::Read, _) => {}
            (Op::Write(value), bug) => {
                let used = if bug == Some(Bug::TimestampReused) { 0 } else { self.last.number };
                self.last.number = used.max(tagged.timestamp.number) + 1;
                tagged = Tagged { timestamp: self.last, value };
            }
        }

        self.nodes.store(tagged.clone()).threshold(needed).await?;
        Ok(tagged.value)
    }
}
