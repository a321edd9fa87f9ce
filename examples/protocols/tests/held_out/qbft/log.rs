//! A validator's write-ahead log, on a simulated file.

use gorums::testing::sim::{File, Result};
use serde::{Deserialize, Serialize};

use super::instance::RoundState;
use super::message::{Certificate, digest};

#[derive(Debug, Hash, Serialize, Deserialize)]
pub enum Record {
    /// Replaces all earlier round states.
    Round(RoundState),
    Decided(Certificate),
}

pub struct Log(File);

impl Log {
    /// Returns the log and its records, which are then durable. Discards a torn tail.
    pub async fn open(file: File) -> Result<(Self, Vec<Record>)> {
        let bytes = file.read()?;
        let mut rest = bytes.as_slice();
        let mut records = Vec::new();
        while let Ok(((checksum, record), after)) = postcard::take_from_bytes::<(u64, Record)>(rest) {
            if checksum != digest(&record) {
                break;
            }
            records.push(record);
            rest = after;
        }

        // After a process crash, even intact records may be only in the page cache.
        file.set_len((bytes.len() - rest.len()) as u64)?;
        file.sync().await?;
        Ok((Self(file), records))
    }

    /// Appends records, and waits until they are durable.
    pub async fn append(&self, records: &[Record]) -> Result {
        if records.is_empty() {
            return Ok(());
        }

        for record in records {
            self.0.append(&postcard::to_vec(&(digest(record), record))?)?;
        }
        Ok(self.0.sync().await?)
    }
}
