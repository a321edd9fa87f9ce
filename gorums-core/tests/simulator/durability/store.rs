//! One node's store: a write-ahead log with checksums and group commit, which is periodically compacted into
//! a snapshot.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use gorums::testing::sim::{File, Host};
use tokio::sync::RwLock;
use tokio::time::timeout;

use super::bugs::Bug;
use crate::MS;

pub const KEYS: usize = 4;
/// The size of a record in bytes. A snapshot holds one record per key, so it spans more than one sector.
const RECORD_LEN: usize = 200;
/// The log is compacted into a snapshot once it holds this many records.
const MAX_LOG_RECORDS: usize = 8;

/// The value of a key. The write with the higher version wins, and the higher value breaks ties.
#[derive(Clone, Copy, PartialEq, Hash, prost::Message)]
pub struct Entry {
    #[prost(uint32, tag = "1")]
    pub key: u32,
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(uint64, tag = "3")]
    pub value: u64,
}

impl Entry {
    pub fn rank(&self) -> (u64, u64) {
        (self.version, self.value)
    }

    fn checksum(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    fn encode(&self) -> Vec<u8> {
        let mut record = [self.checksum(), self.key.into(), self.version].map(u64::to_le_bytes).concat();
        record.resize(RECORD_LEN - 8, 1);
        record.extend(self.value.to_le_bytes());
        record
    }

    fn decode(record: &[u8], bug: Option<Bug>) -> Option<Self> {
        let field = |at: usize| u64::from_le_bytes(record[at..at + 8].try_into().unwrap());
        let entry =
            Self { key: (field(8) % KEYS as u64) as u32, version: field(16), value: field(RECORD_LEN - 8) };
        (entry.checksum() == field(0) || bug == Some(Bug::NoChecksum)).then_some(entry)
    }
}

pub struct Store {
    log: File,
    snapshot: File,
    /// The newest durable entry for each key.
    entries: Mutex<Vec<Entry>>,
    log_len: AtomicUsize,
    /// The number of records that this process has appended.
    appended: AtomicU64,
    /// The number of appended records that are synced. The lock is held during a sync.
    synced: tokio::sync::Mutex<u64>,
    /// Writes hold this lock shared, and compaction holds it exclusively.
    compaction: RwLock<()>,
    bug: Option<Bug>,
}

impl Store {
    pub async fn open(host: &Host, bug: Option<Bug>) -> io::Result<Arc<Self>> {
        let [log, snapshot] = ["log", "snapshot"].map(|name| host.file(name));
        let read = |file: &File| {
            let bytes = file.read()?;
            let entries =
                bytes.as_chunks::<RECORD_LEN>().0.iter().map_while(|record| Entry::decode(record, bug));
            io::Result::Ok(entries.collect::<Vec<_>>())
        };
        let logged = read(&log)?;
        let saved = read(&snapshot)?;

        if bug != Some(Bug::TornTailStays) {
            log.set_len((logged.len() * RECORD_LEN) as u64)?;
        }
        if bug != Some(Bug::NoSyncAtStart) {
            tokio::try_join!(log.sync(), snapshot.sync())?;
        }

        let store = Self {
            log,
            snapshot,
            entries: Mutex::new((0..KEYS as u32).map(|key| Entry { key, ..Entry::default() }).collect()),
            log_len: logged.len().into(),
            appended: 0.into(),
            synced: 0.into(),
            compaction: RwLock::default(),
            bug,
        };
        saved.into_iter().chain(logged).for_each(|entry| store.apply(entry));
        Ok(Arc::new(store))
    }

    pub fn get(&self, key: u32) -> Entry {
        self.entries.lock().unwrap()[key as usize]
    }

    /// Stores the entry, and returns once it or a newer one is durable. This method is not cancel safe.
    pub async fn put(self: Arc<Self>, entry: Entry) -> io::Result<()> {
        if entry.rank() <= self.get(entry.key).rank() {
            return Ok(());
        }

        if self.log_len.load(SeqCst) >= MAX_LOG_RECORDS {
            self.compact().await?;
        }

        let _writing = self.compaction.read().await;
        self.log.append(&entry.encode())?;
        self.log_len.fetch_add(1, SeqCst);
        let record = self.appended.fetch_add(1, SeqCst) + 1;
        if self.bug == Some(Bug::ReadBeforeSync) {
            self.apply(entry);
        }

        let store = self.clone();
        match self.bug {
            Some(Bug::AckBeforeSync) => drop(tokio::spawn(async move { store.commit(record).await })),
            Some(Bug::AckBeforeBlockingJob) => {
                drop(tokio::task::spawn_blocking(move || store.log.sync_blocking()));
            }
            Some(Bug::SyncTimeoutIsSuccess) => {
                timeout(100 * MS, self.commit(record)).await.unwrap_or(Ok(()))?;
            }
            _ => self.commit(record).await?,
        }

        self.apply(entry);
        Ok(())
    }

    /// Syncs the log up to `record`, unless another write's sync has already covered it.
    async fn commit(&self, record: u64) -> io::Result<()> {
        let mut synced = self.synced.lock().await;
        if *synced < record {
            let covered = self.appended.load(SeqCst);
            self.log.sync().await?;
            *synced = if self.bug == Some(Bug::GroupCommitCoversLateRecords) {
                self.appended.load(SeqCst)
            } else {
                covered
            };
        }
        Ok(())
    }

    async fn compact(&self) -> io::Result<()> {
        let _exclusive = self.compaction.write().await;
        if self.log_len.load(SeqCst) < MAX_LOG_RECORDS {
            return Ok(());
        }

        let records: Vec<_> = self.entries.lock().unwrap().iter().flat_map(Entry::encode).collect();
        if self.bug == Some(Bug::SnapshotInPlace) {
            self.snapshot.write_at(0, &records)?;
        } else {
            self.snapshot.replace(&records)?;
        }
        if self.bug != Some(Bug::TruncateBeforeSnapshotSync) {
            self.snapshot.sync().await?;
        }

        self.log.set_len(0)?;
        tokio::try_join!(self.log.sync(), self.snapshot.sync())?;
        self.log_len.store(0, SeqCst);
        Ok(())
    }

    fn apply(&self, entry: Entry) {
        let current = &mut self.entries.lock().unwrap()[entry.key as usize];
        if entry.rank() > current.rank() {
            *current = entry;
        }
    }
}
