//! Registers that are replicated on every member, and their clients, using the ABD algorithm (Attiya, Bar-Noy
//! and Dolev).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums::membership::{Members, Storage};
use gorums::testing::sim::{self, Model};
use gorums::{Configuration, Node, QuorumError, Requests, ServerContext, Status};
use tokio::time::sleep;

use crate::draw::millis;

pub const KEYS: u32 = 2;

/// The contents of a register.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Entry {
    #[prost(uint32, tag = "1")]
    key: u32,
    /// A version number that is unique to each write.
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(uint64, tag = "3")]
    value: u64,
}

#[derive(Clone, Debug)]
pub enum Op {
    Read(u32),
    Write(u32, u64),
}

/// The sequential model of a single register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OneCopy(u64);

impl Model for OneCopy {
    type Op = Op;
    type Output = u64;

    fn apply(&mut self, op: &Op) -> u64 {
        if let Op::Write(_, value) = op {
            self.0 = *value;
        }
        self.0
    }

    fn key((Op::Read(key) | Op::Write(key, _)): &Op) -> u64 {
        (*key).into()
    }
}

#[gorums_macros::service(package = "simulation")]
pub trait Registers {
    #[quorumcall(idempotent, concurrent)]
    async fn query(&self, ctx: &ServerContext, key: u32) -> Result<Entry, Status>;
    /// Like `query`, but cannot start over in a new view.
    #[quorumcall(concurrent)]
    async fn query_once(&self, ctx: &ServerContext, key: u32) -> Result<Entry, Status>;
    #[quorumcall(idempotent, concurrent)]
    async fn store(&self, ctx: &ServerContext, entry: Entry) -> Result<(), Status>;
    #[quorumcall(concurrent)]
    async fn store_once(&self, ctx: &ServerContext, entry: Entry) -> Result<(), Status>;
    /// Stores only the last entry in the upload.
    #[quorumcall(upload)]
    async fn upload(&self, ctx: &ServerContext, entries: Requests<Entry>) -> Result<(), Status>;
}

/// The node state that survives a crash.
#[derive(Clone, Default)]
pub struct Disk {
    entries: Arc<Mutex<BTreeMap<u32, Entry>>>,
    /// The versions that `store_once` has stored.
    stored_once: Arc<Mutex<BTreeSet<u64>>>,
}

/// Saves the view to a simulated file, using the same steps that `membership::File` uses on a real one.
pub struct SavedView(pub sim::File);

impl Storage for SavedView {
    fn load(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.0.sync_blocking()?;
        Ok(Some(self.0.read()?).filter(|state| !state.is_empty()))
    }

    fn save(&mut self, state: &[u8]) -> io::Result<()> {
        self.0.replace(state)?;
        self.0.sync_blocking()
    }
}

/// Rejects some requests so that replicas diverge, and delays others so that they overlap with membership
/// changes. Rejections stop when the other faults do, because clients must then succeed promptly without
/// relying on luck.
async fn begin() -> Result<(), Status> {
    match sim::random(0..20) {
        0..3 if sim::elapsed() <= super::BUSY => return Err(Status::resource_exhausted("busy")),
        3..6 => sleep(millis(9..=25)).await,
        _ => {}
    }
    Ok(())
}

impl Disk {
    fn keep(&self, new: Entry) {
        let mut entries = self.entries.lock().unwrap();
        let held = entries.entry(new.key).or_default();
        assert!(new.version != held.version || new.value == held.value, "one version has two values");
        if new.version > held.version {
            *held = new;
        }
    }
}

impl Registers for Disk {
    async fn query(&self, _: &ServerContext, key: u32) -> Result<Entry, Status> {
        begin().await?;
        Ok(self.entries.lock().unwrap().get(&key).copied().unwrap_or(Entry { key, ..Entry::default() }))
    }

    async fn query_once(&self, ctx: &ServerContext, key: u32) -> Result<Entry, Status> {
        Registers::query(self, ctx, key).await
    }

    async fn store(&self, _: &ServerContext, entry: Entry) -> Result<(), Status> {
        begin().await?;
        self.keep(entry);
        Ok(())
    }

    async fn store_once(&self, _: &ServerContext, entry: Entry) -> Result<(), Status> {
        begin().await?;
        assert!(self.stored_once.lock().unwrap().insert(entry.version), "the node received {entry:?} twice");
        self.keep(entry);
        Ok(())
    }

    async fn upload(&self, _: &ServerContext, mut entries: Requests<Entry>) -> Result<(), Status> {
        begin().await?;
        let mut last = None;
        while let Some(entry) = entries.message().await? {
            last = Some(entry);
        }
        self.keep(last.unwrap());
        Ok(())
    }
}

pub async fn read(members: &Members, key: u32, is_idempotent: bool) -> Result<u64, QuorumError> {
    let query = |nodes: &Configuration| if is_idempotent { nodes.query(key) } else { nodes.query_once(key) };
    let newest = members.call(query).newest(|held| held.version).await?;
    let write_back = async |held| members.call(|nodes| nodes.store(held)).majority().await;
    Ok(newest.write_back(write_back).await?.value)
}

/// Copies all registers to the new members.
pub async fn transfer(members: Members) -> Result<(), QuorumError> {
    for key in 0..KEYS {
        read(&members, key, true).await?;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
pub enum WriteAs {
    Idempotent,
    AtMostOnce,
    /// Writes with an upload on `members.configuration()`.
    Upload,
    /// Writes with `each` on `members.configuration()`.
    Each,
}

pub struct Writer {
    pub client: u32,
    /// The highest version that this writer has used.
    pub highest: u64,
}

impl Writer {
    /// Writes `value` with a version higher than any existing one. It pauses for `think_time` between reading
    /// and writing, during which the members may change.
    pub async fn write(
        &mut self,
        members: &Members,
        key: u32,
        value: u64,
        how: WriteAs,
        think_time: Duration,
    ) -> Result<u64, QuorumError> {
        let newest = members.call(|nodes| nodes.query(key)).newest(|held| held.version).await?.value.version;
        // The last digit is the client number, which keeps versions unique.
        self.highest = (newest.max(self.highest) / 10 + 1) * 10 + u64::from(self.client);
        let entry = Entry { key, version: self.highest, value };
        sleep(think_time).await;

        match how {
            WriteAs::Idempotent => members.call(|nodes| nodes.store(entry)).majority().await?,
            WriteAs::AtMostOnce => members.call(|nodes| nodes.store_once(entry)).majority().await?,
            WriteAs::Upload => {
                let slowly = async |entry| {
                    sleep(millis(0..=30)).await;
                    entry
                };
                members.configuration().upload(stream::iter([entry; 3]).then(slowly)).majority().await?;
            }
            WriteAs::Each => {
                let store = |node: Node| RegistersNodeClient::store(&node, entry);
                members.configuration().each(store).majority().await?;
            }
        }

        sim::reached(&format!("{how:?}"));
        Ok(value)
    }
}
