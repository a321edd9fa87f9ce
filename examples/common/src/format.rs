//! Identifies the program and format version of stored data.
//!
//! Each database has a `format` table with a single row, the *mark*, which holds the program's name and its
//! format version. Releases 0.1.0 and 0.1.1 did not write a mark, so their data is recognized by its files
//! and tables.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, TableHandle,
    WriteTransaction,
};

use crate::database::{self, Deferred};
use crate::monitor::{Activity, Monitor};

const MARK: TableDefinition<&str, u32> = TableDefinition::new("format");

/// The known database files, as (file name, a table unique to that file, the program that owns it).
const FILES: [(&str, &str, &str); 3] = [
    ("storage.redb", "entries", "storage"),
    ("log.redb", "log", "raft or tso"),
    ("state.redb", "sessions_by_use", "raft or tso"),
];

/// The format of a database.
#[derive(Clone, Copy, Debug)]
pub struct Format<'a> {
    /// The program that the data belongs to.
    pub name: &'a str,
    /// The version that the program writes. It also reads all earlier ones.
    pub version: u32,
    /// The tables that every version has. There may be others.
    pub tables: &'a [&'a str],
}

/// The format that was found in a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The database is new and has no tables.
    Empty,
    /// The database has the expected tables, but was written by a release that did not write a mark.
    Unmarked,
    /// The database is marked with this format version.
    Version(u32),
}

/// The reason why a database was rejected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The data belongs to the named program.
    #[error(
        "this data belongs to another program, {0}. Nothing was changed: open it with that program, or \
         choose another directory"
    )]
    OtherProgram(String),
    /// The data was written by a later release.
    #[error(
        "the data uses {name} format {found}, but this release supports only up to format {known}. Nothing \
         was changed: open it with a newer release"
    )]
    Newer {
        /// The name of the format.
        name: String,
        /// The version of the data.
        found: u32,
        /// The newest version that this program supports.
        known: u32,
    },
    /// The data lacks a table that the format requires.
    #[error(
        "the data is not in the {name} format: table {table:?} is missing (found {found:?}). Nothing was \
         changed: open it with the program that wrote it, or replace the node"
    )]
    MissingTable {
        /// The name of the format.
        name: String,
        /// The missing table.
        table: String,
        /// The tables that the data contains.
        found: Vec<String>,
    },
    /// The database cannot be read or written.
    #[error(transparent)]
    Database(#[from] redb::Error),
}

/// Prepares a directory to hold a program's `files`. A new directory is accessible only to its owner, and its
/// parent is synced so that it survives a power failure.
///
/// # Errors
///
/// The directory cannot be created, or it contains another program's files and none of `files`.
pub fn prepare_directory(directory: &Path, files: &[&str]) -> io::Result<()> {
    prepare(directory, files, database::sync_directory)
}

fn prepare(
    directory: &Path,
    files: &[&str],
    mut sync: impl FnMut(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let directory = std::path::absolute(Path::new(".").join(directory))?;
    let has = |file: &str| directory.join(file).exists();

    // Accept a directory that has this program's files even if it also has another program's, because earlier
    // releases let two programs share a directory.
    if files.iter().any(|file| has(file)) {
        return Ok(());
    }
    if let Some((.., program)) = FILES.iter().find(|(file, ..)| has(file)) {
        return Err(io::Error::other(Error::OtherProgram((*program).to_owned())));
    }

    let missing = directory.ancestors().take_while(|path| !path.exists()).count();
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(&directory)?;

    // Sync the parent of an existing empty directory too, because it may have been created only a moment ago.
    for parent in directory.ancestors().skip(1).take(missing.max(1)) {
        match sync(parent) {
            // The parent of a mounted volume may be read-only or inaccessible.
            Err(error) if missing == 0 => tracing::debug!("cannot sync {}: {error}", parent.display()),
            synced => synced?,
        }
    }
    Ok(())
}

/// An open database whose format has not been checked yet. Nothing is written to its disk until it is
/// [accepted](Self::accept).
#[derive(Debug)]
pub struct Unchecked {
    database: Database,
    disk: Deferred,
    monitor: Monitor,
}

impl Unchecked {
    /// Opens or creates a file, with the checks and errors of [`database::open`].
    pub fn open(path: &Path) -> Result<Self, DatabaseError> {
        let file = Self::on(database::file(path)?)?;
        file.disk.activity.set_path(path);
        Ok(file)
    }

    /// Opens a file without write access. Changes stay in memory, and the database cannot be
    /// [accepted](Self::accept).
    pub fn open_read_only(path: &Path) -> Result<Self, DatabaseError> {
        Self::on(database::read_only_file(path)?)
    }

    /// Opens or creates a database on a custom storage backend. See [`database::on`] for the errors.
    pub fn on(disk: impl StorageBackend) -> Result<Self, DatabaseError> {
        let disk = Deferred::new(disk);
        database::clear_if_unfinished(&disk).map_err(|error| DatabaseError::Storage(error.into()))?;
        Ok(Self { database: database::on(disk.clone())?, disk, monitor: Monitor::default() })
    }

    /// Registers the file with `monitor`.
    #[must_use]
    pub fn monitored(self, monitor: &Monitor) -> Self {
        monitor.add_file(self.activity());
        Self { monitor: monitor.clone(), ..self }
    }

    /// Returns the counters for the file's writes and syncs.
    pub fn activity(&self) -> Arc<Activity> {
        self.disk.activity.clone()
    }

    /// Returns the database, for further checks.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Checks the database against `format`, and returns the version that it found.
    ///
    /// # Errors
    ///
    /// The data belongs to another program, has a newer version, or lacks a table.
    pub fn check(&self, format: &Format<'_>) -> Result<Found, Error> {
        let tables = self.tables()?;
        let has = |table: &str| tables.iter().any(|name| name == table);
        let mark = if has(MARK.name()) { self.mark()? } else { None };
        let found = match mark {
            None if tables.is_empty() => return Ok(Found::Empty),
            None => Found::Unmarked,
            Some((name, _)) if name != format.name => {
                return Err(Error::OtherProgram(name.escape_debug().to_string()));
            }
            Some((name, found)) if found > format.version => {
                return Err(Error::Newer { name, found, known: format.version });
            }
            Some((_, version)) => Found::Version(version),
        };

        let Some(&table) = format.tables.iter().find(|table| !has(table)) else { return Ok(found) };
        match FILES.iter().find(|(_, table, _)| has(table)) {
            Some(&(.., program)) if !format.tables.iter().any(|table| has(table)) => {
                Err(Error::OtherProgram(program.to_owned()))
            }
            _ => Err(Error::MissingTable { name: format.name.into(), table: table.into(), found: tables }),
        }
    }

    /// Checks the database, and opens it for writing. If it does not have the current version, `migrate` is
    /// called to create or update its tables. The mark is written in the same transaction, so a crash leaves
    /// either the old version or the new one. If disk space is low, the file is also compacted.
    ///
    /// # Errors
    ///
    /// Fails if [`check`](Self::check) or `migrate` fails, or on a disk error.
    pub fn accept(
        mut self,
        format: &Format<'_>,
        migrate: impl FnOnce(&WriteTransaction, Found) -> Result<(), redb::Error>,
    ) -> Result<Database, Error> {
        let found = self.check(format)?;

        let write = || {
            self.disk.release()?;
            if found != Found::Version(format.version) {
                let transaction = self.database.begin_write()?;
                migrate(&transaction, found)?;
                transaction.open_table(MARK)?.insert(format.name, format.version)?;
                transaction.commit()?;
                if found != Found::Empty {
                    tracing::info!("migrated a {} file to format {}", format.name, format.version);
                }
            }
            Ok::<_, redb::Error>(())
        };
        write()?;

        if self.monitor.is_low() {
            tracing::info!("the disk is nearly full: compacting a {} file", format.name);
            self.database.compact(redb::CompactionMode::Balanced).map_err(redb::Error::from)?;
        }
        Ok(self.database)
    }

    fn tables(&self) -> Result<Vec<String>, redb::Error> {
        Ok(self.database.begin_read()?.list_tables()?.map(|table| table.name().to_owned()).collect())
    }

    fn mark(&self) -> Result<Option<(String, u32)>, redb::Error> {
        let table = self.database.begin_read()?.open_table(MARK)?;
        Ok(table.first()?.map(|(name, version)| (name.value().to_owned(), version.value())))
    }
}

#[cfg(test)]
#[cfg(feature = "testing")]
mod tests;
