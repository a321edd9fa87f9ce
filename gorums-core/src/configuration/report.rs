//! A human-readable snapshot of a configuration: which nodes are connected, how fast they are, and how many
//! requests are queued or lost.

use std::fmt;
use std::time::Duration;

use crate::configuration::Configuration;
use crate::error::NodeErrorKind;
use crate::id::NodeId;
use crate::link::endpoint::state::NodeState;
use crate::link::endpoint::stats::NodeStats;
use crate::link::node::Node;

/// A snapshot of a configuration, from [`Configuration::stats`]. It prints as a table:
///
/// ```text
/// node  address         state        latency   ping      owed  queued  bytes  sent    dropped  failed  missed  late  connections  refused  wait    window   last error
/// 1     10.0.0.1:8080   connected    120 µs    80.0 µs   3     0       0      120034  0        0       0       2     1            0        -       4194304  -
/// 2     10.0.0.2:8080   unreachable  3.10 ms   1.20 ms   0     17      2120   80212   12       40      31      0     3            0        -       4194304  no connection, ..
/// ```
///
/// ```
/// # fn run(nodes: gorums::Configuration) {
/// let stats = nodes.stats();
/// println!("{stats}");
/// let missed: u64 = stats.nodes.iter().map(|node| node.stats.missed).sum();
/// # }
/// ```
///
/// The `owed` column shows [`NodeStats::pending`]. `latency` and `ping` can be stale: a node that has just
/// stopped responding may keep its last values, and a busy connection is not pinged.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConfigurationStats {
    /// The nodes, in configuration order.
    pub nodes: Vec<NodeReport>,
    /// Calls in flight on this configuration, and on others that share nodes with it.
    pub pending: usize,
}

/// A node's entry in a [`ConfigurationStats`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's id.
    pub id: NodeId,
    /// The node's address, as given.
    pub address: String,
    /// The connection state.
    pub state: NodeState,
    /// The node's counters.
    pub stats: NodeStats,
    /// The most recent call or connection error, if any.
    pub last_error: Option<NodeErrorKind>,
}

impl Configuration {
    /// Takes a snapshot of all nodes, which prints as a table. This scans all in-flight calls once.
    pub fn stats(&self) -> ConfigurationStats {
        let owed = self.pool().pending().unanswered_calls_by_channel();
        let report = |node: &Node| {
            let endpoint = node.channel().endpoint();
            NodeReport {
                id: node.id(),
                address: node.address().to_owned(),
                state: node.state(),
                stats: endpoint.stats(endpoint.unanswered_call_count(&owed)),
                last_error: node.last_error(),
            }
        };

        ConfigurationStats { nodes: self.iter().map(report).collect(), pending: self.pending() }
    }
}

/// A column's heading, and the function that formats its cell for a node.
type Column = (&'static str, fn(&NodeReport) -> String);

const COLUMNS: [Column; 18] = [
    ("node", |node| node.id.to_string()),
    ("address", |node| node.address.clone()),
    ("state", |node| format!("{:?}", node.state).to_ascii_lowercase()),
    ("latency", |node| time(node.stats.latency)),
    ("ping", |node| time(node.stats.ping)),
    ("owed", |node| node.stats.pending.to_string()),
    ("queued", |node| node.stats.queue.queued.to_string()),
    ("bytes", |node| node.stats.queue.queued_bytes.to_string()),
    ("sent", |node| node.stats.queue.sent.to_string()),
    ("dropped", |node| node.stats.queue.dropped.to_string()),
    ("failed", |node| node.stats.queue.failed.to_string()),
    ("missed", |node| node.stats.missed.to_string()),
    ("late", |node| node.stats.late_replies.to_string()),
    ("connections", |node| node.stats.connections.to_string()),
    ("refused", |node| node.stats.refused.to_string()),
    ("wait", |node| time(Some(node.stats.wait).filter(|wait| !wait.is_zero()))),
    ("window", |node| node.stats.window.map_or_else(|| "-".to_owned(), |bytes| bytes.to_string())),
    ("last error", |node| node.last_error.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)),
];

/// Formats a duration with three digits, or `-` if there is none.
fn time(duration: Option<Duration>) -> String {
    let Some(duration) = duration else { return "-".to_owned() };
    let micros = duration.as_secs_f64() * 1e6;
    let (value, unit) = match micros {
        ..1e3 => (micros, "µs"),
        1e3..1e6 => (micros / 1e3, "ms"),
        _ => (micros / 1e6, "s"),
    };

    let digits = if value < 10.0 { 2 } else { usize::from(value < 100.0) };
    format!("{value:.digits$} {unit}")
}

impl fmt::Display for ConfigurationStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = vec![COLUMNS.map(|(heading, _)| heading.to_owned())];
        rows.extend(self.nodes.iter().map(|node| COLUMNS.map(|(_, cell)| cell(node))));

        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: [usize; COLUMNS.len()] = std::array::from_fn(width);

        for (index, row) in rows.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            let [others @ .., last] = row;
            for (cell, width) in others.iter().zip(&widths) {
                write!(f, "{cell:width$}  ")?;
            }
            f.write_str(last)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_with_three_digits() {
        let output: Vec<_> = [950, 1_234, 45_678, 987_654, 12_345_678, 4_000_000_000]
            .map(|nanos| time(Some(Duration::from_nanos(nanos))))
            .into();
        assert_eq!(output, ["0.95 µs", "1.23 µs", "45.7 µs", "988 µs", "12.3 ms", "4.00 s"]);
        assert_eq!(time(None), "-");
    }

    #[tokio::test]
    async fn every_counter_has_a_column() {
        let mut all = Node::detached(1).stats();
        // List every field, so that adding one fails to compile until it has a column.
        all.nodes[0].stats = NodeStats {
            queue: all.nodes[0].stats.queue,
            pending: 2,
            missed: 3,
            late_replies: 4,
            connections: 5,
            latency: Some(Duration::from_secs(6)),
            ping: Some(Duration::from_secs(7)),
            refused: 8,
            wait: Duration::from_secs(9),
            window: Some(10),
        };

        let row = COLUMNS.map(|(_, cell)| cell(&all.nodes[0])).join("|");
        assert_eq!(row, "1|node1:1|idle|6.00 s|7.00 s|2|0|0|0|0|0|3|4|5|8|9.00 s|10|-");
    }

    #[tokio::test]
    async fn table_has_one_aligned_row_per_node() {
        let nodes = Node::detached(12);
        let output = nodes.stats().to_string();
        let lines: Vec<_> = output.lines().collect();

        assert_eq!(lines.len(), 13);
        assert!(lines[0].starts_with("node  address   state"), "{output}");
        assert!(lines[12].starts_with("12    node12:1  idle "), "{output}");
        let state = lines[0].find("state").unwrap();
        assert!(lines[1..].iter().all(|line| line[state..].starts_with("idle")), "{output}");
    }
}
