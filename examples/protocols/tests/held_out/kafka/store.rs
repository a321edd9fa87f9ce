//! A file that holds one value.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use gorums::testing::sim::File;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Replaces its value atomically. A disk error stops the server.
pub struct Store {
    file: File,
    /// The number of saves so far.
    saved: AtomicU64,
    /// The number of saves that are durable.
    synced: AtomicU64,
}

impl Store {
    pub fn new(file: File) -> Self {
        Self { file, saved: AtomicU64::new(0), synced: AtomicU64::new(0) }
    }

    /// Reads the value, which may not be durable yet if the previous process crashed.
    pub fn load<T: DeserializeOwned>(&self) -> Option<T> {
        let bytes = self.file.read().unwrap();
        (!bytes.is_empty()).then(|| postcard::from_bytes(&bytes).unwrap())
    }

    pub fn save(&self, value: &impl Serialize) {
        self.file.replace(&postcard::to_vec(value).unwrap()).unwrap();
        self.saved.fetch_add(1, SeqCst);
    }

    /// Makes all earlier saves durable. Cancel safe.
    pub async fn sync(&self) {
        let saved = self.saved.load(SeqCst);
        if self.synced.load(SeqCst) < saved {
            self.file.sync().await.unwrap();
            self.synced.fetch_max(saved, SeqCst);
        }
    }
}
