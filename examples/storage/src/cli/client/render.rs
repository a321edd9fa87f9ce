//! Formats results and errors.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use base64::prelude::{BASE64_STANDARD, Engine};
use gorums::membership::View;
use gorums::quorum::Reason;
use gorums::{Code, Configuration, Node, NodeError, NodeErrorKind, NodeId, QuorumError, QuorumErrorKind};

use crate::cli::client::run::CallFailure;
use crate::cli::demo::proto::ReadResponse;
use crate::cli::demo::quorum::{majority, reason};
use crate::cli::local::{LocalCluster, RunState};
use crate::cli::output;

pub(crate) const TITLE: Style = Style::new().bold().underline();
pub(crate) const NAME: Style = AnsiColor::Cyan.on_default();
pub(crate) const ERROR: Style = AnsiColor::Red.on_default().bold();
const FAINT: Style = Style::new().dimmed();

/// Formats the result of a read.
pub(crate) fn reply(key: &str, reply: &ReadResponse) -> String {
    let key = printable(key);
    if reply.ok { format!("{key} = {}", printable(&reply.value)) } else { format!("{key} was not found") }
}

/// Formats the level that a correctable read has reached.
pub(crate) fn level(level: usize, last: usize) -> String {
    format!("{FAINT}(level {level} of {last}){FAINT:#}")
}

/// Formats a key or value for output. If stdout is a terminal, control characters are escaped and invalid
/// UTF-8 is replaced. Otherwise, the bytes are unchanged.
pub(crate) fn bytes(bytes: &[u8]) -> Cow<'_, [u8]> {
    if !output::is_terminal() {
        return Cow::Borrowed(bytes);
    }
    Cow::Owned(printable(&String::from_utf8_lossy(bytes)).into_owned().into_bytes())
}

/// Formats a key and its value as a JSON object. Non-UTF-8 data goes in `key_base64` or `value_base64`.
pub(crate) fn json(key: &[u8], value: &[u8]) -> Vec<u8> {
    let fields = [("key", key), ("value", value)].map(|(name, bytes)| match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.to_owned()),
        Err(_) => (format!("{name}_base64"), BASE64_STANDARD.encode(bytes)),
    });
    serde_json::Value::from_iter(fields).to_string().into_bytes()
}

/// Lists the nodes that answered an operation, and the members that it did not wait for.
pub(crate) fn replies(times: &BTreeMap<NodeId, Duration>, view: &View) -> String {
    let answered: Vec<_> = times.iter().map(|(id, time)| format!("{id} ({})", duration(*time))).collect();
    let others: Vec<_> =
        view.members().filter(|(id, _)| !times.contains_key(id)).map(|(id, _)| id.to_string()).collect();
    let others =
        if others.is_empty() { String::new() } else { format!("; went on without {}", others.join(", ")) };
    format!("{FAINT}  answered by {}{others}{FAINT:#}", answered.join(", "))
}

/// Formats a table of the nodes and their connection states.
pub(crate) fn nodes(configuration: &Configuration, local: Option<&LocalCluster>) -> String {
    let row = |node: &Node| {
        let state = match local.map(|local| local.state(node.id().get())) {
            Some(state @ (RunState::Paused | RunState::Stopped)) => state.name(),
            _ if node.is_connected() => "connected",
            _ => "down",
        };
        vec![
            node.id().to_string(),
            node.address().to_owned(),
            state.to_owned(),
            node.latency().map_or_else(|| "-".to_owned(), duration),
            node.pending().to_string(),
            node.last_error()
                .filter(|kind| !is_new_view(kind))
                .map_or_else(|| "-".to_owned(), |kind| short_description(&kind)),
        ]
    };

    table(
        &["id", "address", "state", "latency", "pending", "last error"],
        configuration.iter().map(row).collect(),
    )
}

/// Returns whether a node rejected a call by replying with its membership view. Clients learn the members
/// from these replies, so they are not real errors.
fn is_new_view(kind: &NodeErrorKind) -> bool {
    // The view is carried in the status details. The store's own errors with this code have no details.
    matches!(kind, NodeErrorKind::Status(status) if status.code() == Code::FailedPrecondition && !status.details().is_empty())
}

/// Formats a table. On a terminal, the columns are aligned and have headings. Otherwise, the cells are
/// separated by tabs, and there are no headings.
pub(crate) fn table(headings: &[&str], mut rows: Vec<Vec<String>>) -> String {
    if !output::is_terminal() {
        return rows.iter().map(|row| row.join("\t")).collect::<Vec<_>>().join("\n");
    }

    rows.insert(0, headings.iter().map(ToString::to_string).collect());
    let table = common::output::table(&rows);
    let (headings, rows) = table.split_once('\n').unwrap_or((&table, ""));
    format!("{TITLE}{headings}{TITLE:#}\n{rows}")
}

pub(crate) fn duration(duration: Duration) -> String {
    let millis = duration.as_secs_f64() * 1e3;
    if millis < 10.0 { format!("{millis:.2} ms") } else { format!("{millis:.0} ms") }
}

/// Returns a short description of an error, for use in a table.
pub(crate) fn short_description(kind: &NodeErrorKind) -> String {
    let text = match kind {
        NodeErrorKind::Status(status) => return format!("answered {:?}", status.code()),
        NodeErrorKind::Unavailable => "no connection",
        NodeErrorKind::ConnectionLost => "connection lost",
        NodeErrorKind::DeadlineExceeded => "no reply in time",
        NodeErrorKind::Cancelled => "cancelled",
        NodeErrorKind::QueueFull => "queue full",
        NodeErrorKind::Lagging => "lagging",
        NodeErrorKind::Encode => "bad request",
        NodeErrorKind::Decode => "bad reply",
        NodeErrorKind::Closed => "closed",
        NodeErrorKind::Skipped => "skipped",
        NodeErrorKind::Filtered => "filtered out",
        other => return other.to_string(),
    };
    text.to_owned()
}

/// Formats an error: a summary, and a line for each node that failed.
pub(crate) fn failure(failure: &CallFailure, view: &View) -> String {
    match failure {
        CallFailure::Quorum(error) => quorum_error(error, &View::default()),
        CallFailure::Node(error) => node_error(error),
        CallFailure::Outdated { key, newer: None } => {
            format!("{} was not updated: the node has a value with a newer timestamp", printable(key))
        }
        CallFailure::Outdated { key, newer: Some(newer) } => {
            let nodes: Vec<_> = newer.iter().map(|node| format!("node {node}")).collect();
            let key = printable(key);
            let nodes = nodes.join(", ");
            format!("{key} was not updated on a majority: newer timestamps on {nodes}")
        }
        CallFailure::ServersElsewhere => {
            "the nodes are not running in this process: see their own logs".to_owned()
        }
        CallFailure::FaultElsewhere => {
            "this command works only for nodes in this process: run `storage --temporary` without --nodes"
                .to_owned()
        }
        CallFailure::Output { file, error } => format!("cannot write {}: {error}", file.display()),
        CallFailure::Store(error) => {
            let note = if error.is_ambiguous() { "\n  the change may still take effect" } else { "" };
            quorum_error(error.cause(), view) + note
        }
        CallFailure::NoValue(key) => format!("{} was not found", printable(key)),
        CallFailure::NoMajority => "not healthy: no majority of the members is ready".to_owned(),
        CallFailure::Change(error) if is_mixed(error) => quorum_error(error, view),
        CallFailure::Change(error) => {
            let lines = error.nodes().iter().map(node_error);
            lines.fold("the membership change failed".to_owned(), |text, line| text + "\n  " + &line)
        }
        CallFailure::NotMoved(error) => format!(
            "node {} is not responding at its new address, so nothing was changed: check the address, and \
             start the node there with its data\n  {}",
            error.node(),
            node_error(error)
        ),
        CallFailure::NoAddress(id) => {
            format!("missing address for node {id}: use `{id}=host:port`")
        }
        CallFailure::Start(failure) => format!("{failure:#}"),
        CallFailure::Interrupted => "interrupted".to_owned(),
    }
}

/// Returns whether a call failed because the nodes in `--nodes` belong to different stores.
pub(crate) fn is_mixed(error: &QuorumError) -> bool {
    matches!(error.reason(), Some(Reason::Other(_)))
}

/// Describes the quorum that a call failed to reach in `view`, with a line for each node that failed.
pub(crate) fn quorum_error(error: &QuorumError, view: &View) -> String {
    if let Some(Reason::Other(reason)) = error.reason() {
        return printable(reason).into_owned();
    }

    let replies = error.replies();
    let size = error.size();
    let needed = if error.needed() > 0 { error.needed() } else { majority(size) };
    let in_time = if any_timed_out(error) { " in time" } else { "" };
    let outcome = match error.kind() {
        QuorumErrorKind::SendFailure => format!("sent to only {replies} of {size} nodes"),
        _ if view.is_changing() => format!(
            "no quorum{in_time}: the members are changing, so quorums of both {:?} and {:?} are needed",
            view.members().map(|(id, _)| id.get()).collect::<Vec<_>>(),
            view.next_members().map(|(id, _)| id.get()).collect::<Vec<_>>()
        ),
        _ if replies >= needed && view.epoch() > 0 => format!(
            "no quorum{in_time}: {replies} of {size} nodes answered, too few for --read-quorum or --write-quorum"
        ),
        _ => format!("no quorum{in_time}: {replies} of {size} nodes answered, {needed} are needed"),
    };

    let lines = error.nodes().iter().map(node_error);
    lines.fold(outcome, |text, line| text + "\n  " + &line)
}

/// Returns whether any node timed out, in which case a longer timeout might have helped.
fn any_timed_out(error: &QuorumError) -> bool {
    error.nodes().iter().any(|error| matches!(error.kind(), NodeErrorKind::DeadlineExceeded))
}

fn node_error(error: &NodeError) -> String {
    let reason = match error.kind() {
        NodeErrorKind::Unavailable => common::diagnosis::cause(error),
        _ => reason(error),
    };

    // A nested call's error has one line per node.
    let lines: Vec<_> = reason.lines().map(printable).collect();
    format!("node {} ({}): {}", error.node(), error.address(), lines.join("\n    "))
}

/// Escapes control characters when writing to a terminal, because the text may be untrusted.
fn printable(text: &str) -> Cow<'_, str> {
    if !output::is_terminal() || !text.contains(char::is_control) {
        return Cow::Borrowed(text);
    }
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    Cow::Owned(text.chars().map(escape).collect())
}
