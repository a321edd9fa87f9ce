//! Compares a new backup with the one that it would replace.
//!
//! A backup does not record its store, and a store that was started on empty disks has the same members as
//! the original. Only the keys can show that a job is about to replace its last good backup.

use std::fs::File;

use bytes::Bytes;

use super::file::Reader;
use super::{BackupError, Destination};

/// The keys of the backup that is about to be replaced.
#[derive(Default)]
pub(super) struct EarlierKeys {
    /// `None` if there is nothing more to read.
    file: Option<Reader<File>>,
    /// The first key that has not been compared yet.
    next: Option<Bytes>,
    kept: u64,
    missing: u64,
}

impl EarlierKeys {
    /// Opens the backup at `to`. A forced or missing file has no keys, and a damaged one ends at the damage.
    pub(super) fn open(to: &Destination<'_>) -> Self {
        let file = match to {
            Destination::File(path) if path.is_file() => File::open(path).ok(),
            _ => None,
        };

        let mut keys = Self { file: file.and_then(|file| Reader::new(file).ok()), ..Self::default() };
        keys.advance();
        keys
    }

    /// Records that the new backup has `key`. Keys must be passed in ascending order.
    pub(super) fn keep(&mut self, key: &[u8]) {
        while let Some(earlier) = self.next.take_if(|earlier| earlier[..] <= *key) {
            if earlier == key {
                self.kept += 1;
            } else {
                self.missing += 1;
            }
            self.advance();
        }
    }

    /// Fails if the new backup lacks more than half of these keys.
    pub(super) fn check(mut self) -> Result<(), BackupError> {
        while self.next.is_some() {
            self.missing += 1;
            self.advance();
        }

        if self.missing > self.kept {
            return Err(BackupError::MissingKeys { missing: self.missing, total: self.missing + self.kept });
        }
        Ok(())
    }

    fn advance(&mut self) {
        self.next = self.file.as_mut().and_then(|file| file.next().ok()?).map(|(key, _)| key);
        if self.next.is_none() {
            self.file = None;
        }
    }
}
