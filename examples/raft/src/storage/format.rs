//! The on-disk format of the log and the state, and migration from earlier versions.
//!
//! | version | release | difference |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.1.1 | both files have an [identity]; sessions record when they were opened |
//! | 3 | | both files have a format marker; the state records its [`Origin`] |
//!
//! A node rejects a file without modifying it if the file belongs to another program, has a newer format, or
//! lacks one of its tables. Migration is crash-safe.

use std::io;

use common::format::{self, Format, Found, Unchecked};
use redb::{Database, TableHandle};

use crate::proto::command;
use crate::storage::state_tables::{APPLICATION, COUNTERS, Origin, SESSIONS, SESSIONS_BY_USE, STORE};
use crate::storage::{identity, log_tables, state_tables};
use crate::types::{Id, Payload};

const VERSION: u32 = 3;
pub(crate) const LOG_FILE: &str = "log.redb";
pub(crate) const STATE_FILE: &str = "state.redb";

/// The format name that is used if there is no application, or if the application does not name its format.
pub(crate) const RAFT: &str = "raft";
/// The name, state key and command length of `tso`, the only other program that wrote data without a format
/// marker.
const TSO: &str = "tso";
const TSO_KEY: &[u8] = b"tso/mark";
const TSO_COMMAND: usize = 16;

/// Migrates the log and the state to the current format. Nothing is written until both have passed all
/// checks.
///
/// Each file is migrated in one transaction, starting with the log. After a crash in between, the next start
/// finishes the migration.
///
/// If `node` is `None`, the files must contain data, but may belong to any node. Returns the node id, the log
/// and the state.
pub(crate) fn open(
    log: Unchecked,
    state: Unchecked,
    node: Option<Id>,
    application: Option<&str>,
) -> io::Result<(Id, Database, Database)> {
    let Checked { node, identity, origin } = check(&log, &state, node, application)?;
    let (log_tables, state_tables) = table_names();
    let log_format = Format { name: application.unwrap_or(RAFT), version: VERSION, tables: &log_tables };
    let state_format = Format { tables: &state_tables, ..log_format };

    let log = log.accept(&log_format, |transaction, _| Ok(log_tables::create(transaction, node, identity)?));
    let log = log.map_err(refused(LOG_FILE))?;
    log_tables::claim(&log, node)?;

    let state = state
        .accept(&state_format, |transaction, _| Ok(state_tables::create(transaction, identity, origin)?));
    Ok((node, log, state.map_err(refused(STATE_FILE))?))
}

/// Like [`open`], but fails if a node has voted or stored an entry. Returns the log.
pub(crate) fn open_unused(
    log: Unchecked,
    state: Unchecked,
    application: Option<&str>,
) -> io::Result<Database> {
    let (tables, _) = table_names();
    let format = Format { name: application.unwrap_or(RAFT), version: VERSION, tables: &tables };
    let found = log.check(&format).map_err(refused(LOG_FILE))?;
    if found != Found::Empty && log_tables::summary(log.database())?.is_used {
        return Err(io::Error::other(common::init::ALREADY_USED));
    }

    // No node has the id 0, and any node can claim an unused log.
    open(log, state, Some(0), application).map(|(_, log, _)| log)
}

/// Runs the same checks as [`open`] without writing anything, and returns the node that owns the files. The
/// files must contain data.
pub(crate) fn owner(log: &Unchecked, state: &Unchecked, application: Option<&str>) -> io::Result<Id> {
    check(log, state, None, application).map(|checked| checked.node)
}

/// The metadata that the files should store in the current format.
struct Checked {
    node: Id,
    identity: u64,
    origin: Origin,
}

fn check(
    log: &Unchecked,
    state: &Unchecked,
    node: Option<Id>,
    application: Option<&str>,
) -> io::Result<Checked> {
    let name = application.unwrap_or(RAFT);
    let (log_tables, state_tables) = table_names();
    let found = |file: &Unchecked, tables| file.check(&Format { name, version: VERSION, tables });
    let in_log = found(log, &log_tables).map_err(refused(LOG_FILE))?;
    let in_state = found(state, &state_tables).map_err(refused(STATE_FILE))?;

    let old_log = (in_log != Found::Empty).then(|| log.database());
    let old_state = (in_state != Found::Empty).then(|| state.database());
    if (in_log, in_state) == (Found::Unmarked, Found::Unmarked)
        && matches!(application, Some(RAFT | TSO))
        && let Some(program) = program(log.database(), state.database())?
        && program != name
    {
        return Err(io::Error::other(format::Error::OtherProgram(program.to_owned())));
    }

    let node = node.map_or_else(|| identity::owner(old_log, old_state), Ok)?;
    let identity = identity::check(old_log, old_state, node)?;

    let origin = match old_state.map(state_tables::identity).transpose()? {
        None => Origin::Format3,
        Some(None) => Origin::Format1,
        Some(Some(_)) => Origin::Format2,
    };
    Ok(Checked { node, identity, origin })
}

/// Returns the names of the tables that the log and the state have in every version.
fn table_names() -> (Vec<&'static str>, Vec<&'static str>) {
    let rows = [&STORE, &SESSIONS, &SESSIONS_BY_USE, &APPLICATION, &COUNTERS].map(TableHandle::name);
    (
        vec![log_tables::LOG.name(), log_tables::META.name()],
        [&rows[..], &[state_tables::META.name()]].concat(),
    )
}

fn refused(file: &'static str) -> impl Fn(format::Error) -> io::Error {
    move |error| io::Error::other(format!("{file}: {error}"))
}

/// Infers which program wrote data that has no format marker. Returns `None` if the data contains neither
/// store writes nor a `tso` high-water mark.
fn program(log: &Database, state: &Database) -> io::Result<Option<&'static str>> {
    if state_tables::row(state, APPLICATION, TSO_KEY)?.is_some() {
        return Ok(Some(TSO));
    }
    let mut has_writes = state_tables::row(state, COUNTERS, b"revision")?.is_some();

    // Search the log too, because a node that was killed may not have saved these entries to its state.
    let mark = log_tables::find(log, |entry| {
        let Payload::Normal(command) = &entry.payload else { return None };
        has_writes |= matches!(command.kind, Some(command::Kind::Batch(_)));
        matches!(&command.kind, Some(command::Kind::Application(bytes)) if bytes.len() == TSO_COMMAND)
            .then_some(TSO)
    })?;
    Ok(mark.or(has_writes.then_some(RAFT)))
}
