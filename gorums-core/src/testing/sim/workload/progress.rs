//! Tracks which operations of a workload have succeeded, and describes the ones that are stuck.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::sync::Notify;

use super::setup::describe_setup;
use crate::testing::sim::history::Access;
use crate::testing::sim::host::Host;
use crate::util::one_line::OneLine;

/// How many distinct errors a report shows in addition to the last one. An error that contains a time or a
/// counter may never repeat, so the list needs a bound.
const MAX_OTHER_ERRORS: usize = 5;

/// Identifies a kind of operation by its index among the workload's reads or writes.
pub(super) type OperationKind = (Access, usize);

/// Requires each kind of operation to succeed once. An operation reports to the check that was current when
/// it began, so earlier operations do not count.
#[derive(Default)]
pub(super) struct ProgressCheck {
    /// The kinds that have yet to succeed.
    pending: RefCell<BTreeMap<OperationKind, Attempts>>,
    /// The only client whose operations count, or `None` if any client's do.
    client: Option<Host>,
    pub(super) succeeded: Notify,
}

/// The attempts at one kind of operation during a check.
#[derive(Default)]
struct Attempts {
    /// A description of the first attempt.
    first: Option<String>,
    /// The client and the operation of the last attempt that failed.
    last_failed: Option<(Host, String)>,
    errors: Errors,
}

impl ProgressCheck {
    pub(super) fn new(kinds: impl Iterator<Item = OperationKind>, client: Option<Host>) -> Self {
        let pending = kinds.map(|kind| (kind, Attempts::default())).collect();
        Self { pending: RefCell::new(pending), client, succeeded: Notify::new() }
    }

    pub(super) fn pending(&self) -> Vec<OperationKind> {
        self.pending.borrow().keys().copied().collect()
    }

    /// Returns whether this client's operations count towards the check.
    pub(super) fn includes(&self, client: &Host) -> bool {
        self.client.as_ref().is_none_or(|only| only == client)
    }

    /// Returns a pending kind of operation that only this client can complete.
    pub(super) fn required_of(&self, client: &Host) -> Option<OperationKind> {
        let first = self.pending.borrow().keys().next().copied();
        first.filter(|_| self.client.as_ref() == Some(client))
    }

    /// Describes the failures of this kind, or else its first attempt. Returns `None` if no client has
    /// attempted it.
    pub(super) fn describe(&self, kind: OperationKind) -> Option<String> {
        let pending = self.pending.borrow();
        let attempts = pending.get(&kind)?;
        match &attempts.last_failed {
            Some((client, operation)) => Some(describe_operation(client, operation, &attempts.errors)),
            None => attempts.first.clone(),
        }
    }

    pub(super) fn record_start(&self, kind: OperationKind, client: &Host, progress: &Progress) {
        if self.includes(client)
            && let Some(attempts) = self.pending.borrow_mut().get_mut(&kind)
        {
            attempts.first.get_or_insert_with(|| progress.describe(client));
        }
    }

    pub(super) fn record_success(&self, kind: OperationKind, client: &Host) {
        if self.includes(client) && self.pending.borrow_mut().remove(&kind).is_some() {
            self.succeeded.notify_waiters();
        }
    }

    pub(super) fn record_failure(
        &self,
        kind: OperationKind,
        client: &Host,
        operation: String,
        error: String,
    ) {
        if self.includes(client)
            && let Some(attempts) = self.pending.borrow_mut().get_mut(&kind)
        {
            attempts.last_failed = Some((client.clone(), operation));
            attempts.errors.push(error);
        }
    }
}

/// A client's progress since it last started.
#[derive(Clone, Default)]
pub(super) struct Progress {
    pub(super) is_done: bool,
    /// When the program started. Becomes `None` once the program calls `Client::run`.
    pub(super) in_setup_since: Option<Duration>,
    /// The most recently started operation.
    pub(super) operation: Option<String>,
    /// The errors since the last successful operation.
    pub(super) errors: Errors,
}

impl Progress {
    /// Forgets what the client did before it crashed.
    pub(super) fn start_program(&mut self, now: Duration) {
        *self = Self { is_done: self.is_done, in_setup_since: Some(now), ..Self::default() };
    }

    pub(super) fn describe(&self, client: &Host) -> String {
        match (&self.operation, self.in_setup_since) {
            (Some(operation), _) => describe_operation(client, operation, &self.errors),
            (None, Some(since)) if client.is_up() => {
                format!("{client} is stuck before `Client::run`; {}", describe_setup(client, since))
            }
            (None, _) => {
                format!("{client} has not started any operation: its program must await `Client::run`")
            }
        }
    }
}

fn describe_operation(client: &Host, operation: &str, errors: &Errors) -> String {
    if errors.last.is_some() {
        format!("{client} is still retrying {}; {errors}", OneLine(operation))
    } else {
        format!("{client} is still waiting for {}", OneLine(operation))
    }
}

/// The last error in a series of failures, and the first few distinct errors before it. The first error often
/// has the root cause, while the last one is only a timeout.
#[derive(Clone, Default)]
pub(super) struct Errors {
    last: Option<String>,
    earlier: Vec<String>,
    is_truncated: bool,
}

impl Errors {
    pub(super) fn push(&mut self, error: String) {
        let Some(previous) = self.last.replace(error) else { return };
        if self.last.as_ref() == Some(&previous) || self.earlier.contains(&previous) {
            return;
        }

        if self.earlier.len() < MAX_OTHER_ERRORS {
            self.earlier.push(previous);
        } else {
            self.is_truncated = true;
        }
    }

    pub(super) fn keep_only_last(&mut self) {
        *self = Self { last: self.last.take(), ..Self::default() };
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(last) = &self.last else { return Ok(()) };
        write!(f, "last error: {}", OneLine(last))?;

        for error in self.earlier.iter().filter(|error| *error != last) {
            write!(f, "\n    other error: {}", OneLine(error))?;
        }
        if self.is_truncated {
            f.write_str("\n    (see the trace for more errors)")?;
        }
        Ok(())
    }
}
