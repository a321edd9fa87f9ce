//! Names and versions of stored data.
//!
//! Each database has a table `format` with one row: the name of its program, and the version of its format. The releases
//! 0.1.0 and 0.1.1 wrote no such mark; their data is recognized by its files and tables.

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

/// The files of the programs: the name, a table that only this file has, and the program.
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

/// What a database contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// Nothing: it is new.
    Empty,
    /// The tables of the format, from a release that wrote no mark.
    Unmarked,
    /// This version of the format.
    Version(u32),
}

/// Why data was refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// It belongs to the named program.
    #[error(
        "this is the data of another program, {0}. Nothing was changed: open it with that program, or choose another \
         directory"
    )]
    OtherProgram(String),
    /// A later release wrote it.
    #[error(
        "the data has format {found} of {name}, which is newer than format {known} of this release. Nothing was changed: \
         open it with a newer release"
    )]
    Newer {
        /// The name of the format.
        name: String,
        /// The version of the data.
        found: u32,
        /// The version of the program.
        known: u32,
    },
    /// It lacks a table of the format.
    #[error(
        "the data is not in the format of {name}: the table {table:?} is missing among {found:?}. Nothing was changed: \
         open it with the program that wrote it, or replace the node"
    )]
    MissingTable {
        /// The name of the format.
        name: String,
        /// The missing table.
        table: String,
        /// The tables of the data.
        found: Vec<String>,
    },
    /// It cannot be read or written.
    #[error(transparent)]
    Database(#[from] redb::Error),
}

/// Makes a directory ready for the `files` of a program. A new one is private, and is synced into its parent, so that it
/// survives a power failure.
///
/// # Errors
///
/// The directory cannot be created, or has the files of another program and none of `files`.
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
    // Earlier releases let two programs share a directory.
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
    // An empty directory may have been made a moment ago, and not be on disk either.
    for parent in directory.ancestors().skip(1).take(missing.max(1)) {
        match sync(parent) {
            // The parent of a mounted volume may be read-only, or closed to this process.
            Err(error) if missing == 0 => tracing::debug!("{} was not synced: {error}", parent.display()),
            synced => synced?,
        }
    }
    Ok(())
}

/// An open database whose format is not known yet. Its disk stays as it is until it is [accepted](Self::accept).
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

    /// Opens a file without write access. Changes stay in memory, and it cannot be [accepted](Self::accept).
    pub fn open_read_only(path: &Path) -> Result<Self, DatabaseError> {
        Self::on(database::read_only_file(path)?)
    }

    /// Opens or creates a database on another kind of storage, with the errors of [`database::on`].
    pub fn on(disk: impl StorageBackend) -> Result<Self, DatabaseError> {
        let disk = Deferred::new(disk);
        database::clear_if_unfinished(&disk).map_err(|error| DatabaseError::Storage(error.into()))?;
        Ok(Self { database: database::on(disk.clone())?, disk, monitor: Monitor::default() })
    }

    /// Lets a monitor watch the file.
    #[must_use]
    pub fn monitored(self, monitor: &Monitor) -> Self {
        monitor.add_file(self.activity());
        Self { monitor: monitor.clone(), ..self }
    }

    /// The writes and syncs of the file.
    pub fn activity(&self) -> Arc<Activity> {
        self.disk.activity.clone()
    }

    /// The database, for further checks.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Tells what the database contains.
    ///
    /// # Errors
    ///
    /// It belongs to another program, has a newer version, or lacks a table.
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

    /// Checks the database, and opens it for writing. Unless it has the current version, `migrate` creates or changes its
    /// tables. The mark is written in the same transaction, so a crash leaves the old version or the new one. If space is
    /// low, the file gives that of deleted data back.
    ///
    /// # Errors
    ///
    /// Those of [`check`](Self::check), of `migrate`, and of the disk.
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
                    tracing::info!("migrated a file of {} to format {}", format.name, format.version);
                }
            }
            Ok::<_, redb::Error>(())
        };
        write()?;
        if self.monitor.is_low() {
            tracing::info!("the disk is nearly full: compacting a file of {}", format.name);
            self.database.compact().map_err(redb::Error::from)?;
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
