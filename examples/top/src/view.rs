//! Renders a configuration as a table, with one row per node and a sparkline of its recent latencies.

mod layout;

use std::collections::BTreeMap;
use std::time::Duration;

use common::errors::describe;
use gorums::{Configuration, ConfigurationStats, NodeId, NodeReport, NodeState};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph, Wrap};

use self::layout::Row;
use crate::history::History;

/// The number of bars in each node's sparkline.
const BARS: usize = 10;

/// A configuration's latest statistics, and each node's latency history.
#[derive(Debug)]
pub(crate) struct View {
    latest: Option<ConfigurationStats>,
    histories: Vec<History>,
    connect_errors: BTreeMap<NodeId, String>,
}

impl View {
    /// Creates an empty view for the given number of nodes.
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            latest: None,
            histories: (0..nodes).map(|_| History::new(BARS)).collect(),
            connect_errors: BTreeMap::new(),
        }
    }

    /// Records a new snapshot of the configuration's statistics.
    pub(crate) fn update(&mut self, stats: &ConfigurationStats) {
        for (history, node) in self.histories.iter_mut().zip(&stats.nodes) {
            history.push(latency(node).filter(|_| node.state == NodeState::Connected));
        }
        self.latest = Some(stats.clone());
    }

    /// Sets the reasons why nodes are unreachable, as returned by [`connect_errors`].
    pub(crate) fn set_connect_errors(&mut self, errors: BTreeMap<NodeId, String>) {
        self.connect_errors = errors;
    }

    /// Draws the latest snapshot: the table, with the errors below it.
    pub(crate) fn draw(&self, frame: &mut Frame<'_>, area: Rect) {
        let Some(stats) = &self.latest else { return };
        let block = Block::bordered().title(title(stats)).title_bottom(" q to quit ");
        let inner = block.inner(area);

        let (table, hidden_columns) = layout::table(self.rows(), inner.width.into());
        let errors: Vec<_> = self.errors().map(Line::from).collect();

        // If there are errors, reserve a third of the screen for them.
        let room = if errors.is_empty() { inner.height } else { inner.height - inner.height / 3 };
        let height = table.len().min(room.into());

        // The bottom line lists the rows and columns that do not fit.
        let hidden_rows = (table.len() > height).then(|| format!("{} nodes", table.len() - height));
        let hidden: Vec<_> = hidden_rows.as_deref().into_iter().chain(hidden_columns).collect();
        let note =
            if hidden.is_empty() { String::new() } else { format!(" no room for {} ", hidden.join(", ")) };

        let [above, below] =
            Layout::vertical([Constraint::Length(height as u16), Constraint::Fill(1)]).areas(inner);
        frame.render_widget(block.title_bottom(note), area);
        frame.render_widget(Paragraph::new(table), above);
        frame.render_widget(Paragraph::new(errors).wrap(Wrap { trim: true }).style(Color::Yellow), below);
    }

    /// Formats the table and the errors as plain text, for a terminal of the given width.
    pub(crate) fn text(&self, width: u16) -> String {
        let (table, _) = layout::table(self.rows(), width.into());
        table.iter().map(ToString::to_string).chain(self.errors()).collect::<Vec<_>>().join("\n")
    }

    fn nodes(&self) -> impl Iterator<Item = &NodeReport> {
        self.latest.iter().flat_map(|stats| &stats.nodes)
    }

    fn rows(&self) -> Vec<Row> {
        // All nodes share one scale, so that a slow node stands out.
        let longest = self.histories.iter().map(History::longest).max().unwrap_or_default();
        self.nodes().zip(&self.histories).map(|(node, history)| row(node, history, longest)).collect()
    }

    /// Returns the connect errors of the unreachable nodes, followed by the other nodes' last errors.
    fn errors(&self) -> impl Iterator<Item = String> {
        let others = self.nodes().filter(|node| !self.connect_errors.contains_key(&node.id));
        let last_errors = others.filter_map(|node| {
            let error = node.last_error.as_ref()?;
            Some(format!("node {}, last error: {error}", node.id))
        });
        self.connect_errors.iter().map(|(id, cause)| format!("node {id}: {cause}")).chain(last_errors)
    }
}

/// Describes why each unreachable node cannot be reached.
pub(crate) fn connect_errors(configuration: &Configuration) -> BTreeMap<NodeId, String> {
    configuration.iter().filter_map(|node| Some((node.id(), describe(&*node.connect_error()?)))).collect()
}

fn title(stats: &ConfigurationStats) -> Line<'static> {
    let connected = stats.nodes.iter().filter(|node| node.state == NodeState::Connected).count();
    let style = if connected == stats.nodes.len() { Color::Green } else { Color::Red };
    Line::from(vec![
        Span::raw(" gorums "),
        Span::styled(format!("{connected} of {} nodes connected", stats.nodes.len()), style),
        Span::raw(format!(", {} calls in flight ", stats.pending)),
    ])
}

/// Returns the node's call latency, or its ping latency if there have been no calls.
fn latency(node: &NodeReport) -> Option<Duration> {
    node.stats.latency.or(node.stats.ping)
}

fn row(node: &NodeReport, history: &History, longest: Duration) -> Row {
    let (state, color) = match node.state {
        NodeState::Connected => ("connected", Color::Green),
        NodeState::Lagging => ("lagging", Color::Magenta),
        NodeState::Unreachable => ("unreachable", Color::Red),
        NodeState::Closed => ("closed", Color::DarkGray),
        _ => ("idle", Color::Yellow),
    };

    let queue = node.stats.queue;
    let waiting = if queue.queued == 0 {
        "-".to_owned()
    } else {
        format!("{} ({})", queue.queued, bytes(queue.queued_bytes))
    };
    let wait = Some(node.stats.wait).filter(|wait| !wait.is_zero());
    let red_if = |is_bad: bool| if is_bad { Style::from(Color::Red) } else { Style::new() };

    [
        Span::from(node.id.to_string()),
        Span::from(node.address.clone()),
        Span::from(state).style(color),
        Span::from(latency(node).map_or_else(|| "-".to_owned(), time)),
        Span::from(format!("{:BARS$}", history.bars(BARS, longest))).style(Color::Cyan),
        Span::from(node.stats.ping.map_or_else(|| "-".to_owned(), time)),
        Span::from(node.stats.window.map_or_else(|| "-".to_owned(), bytes)),
        Span::from(waiting).style(red_if(queue.queued > 0)),
        Span::from(node.stats.missed.to_string()).style(red_if(node.stats.missed > 0)),
        Span::from(node.stats.refused.to_string()).style(red_if(node.stats.refused > 0)),
        Span::from(wait.map_or_else(|| "-".to_owned(), time)).style(red_if(wait.is_some())),
        Span::from(node.stats.connections.to_string()),
    ]
}

fn time(duration: Duration) -> String {
    let millis = duration.as_secs_f64() * 1e3;
    if millis < 1.0 { format!("{:.0} µs", millis * 1e3) } else { format!("{millis:.1} ms") }
}

fn bytes(bytes: u64) -> String {
    match bytes {
        ..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

#[cfg(test)]
mod screenshot;

#[cfg(test)]
mod tests {
    use gorums::Configuration;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    /// Draws the view on a screen of the given size, and returns the screen's lines.
    fn render(view: &View, width: u16, height: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| view.draw(frame, frame.area())).unwrap();

        let buffer = terminal.backend().buffer();
        let row = |y| (0..width).map(|x| buffer[(x, y)].symbol()).collect();
        (0..height).map(row).collect()
    }

    fn stats(configuration: &Configuration) -> ConfigurationStats {
        let mut stats = configuration.stats();
        stats.pending = 7;

        stats.nodes[0].state = NodeState::Connected;
        stats.nodes[0].stats.ping = Some(Duration::from_micros(80));
        stats.nodes[0].stats.latency = Some(Duration::from_micros(120));
        stats.nodes[0].stats.wait = Duration::from_millis(750);

        stats.nodes[1].state = NodeState::Unreachable;
        stats.nodes[1].stats.queue.queued = 17;
        stats.nodes[1].stats.queue.queued_bytes = 2_120;
        stats.nodes[1].stats.missed = 3;
        stats.nodes[1].last_error = Some(gorums::NodeErrorKind::ConnectionLost);
        stats
    }

    #[tokio::test]
    async fn shows_one_row_per_node() {
        let configuration =
            Configuration::builder().nodes(["10.0.0.1:80", "10.0.0.2:80"]).connect_lazy().unwrap();
        let mut view = View::new(2);
        for _ in 0..3 {
            view.update(&stats(&configuration));
        }
        let screen = render(&view, 170, 6);

        assert!(screen[0].contains("gorums 1 of 2 nodes connected, 7 calls in flight"), "{screen:#?}");
        for text in ["1    10.0.0.1:80", "connected", "120 µs", "███ ", "750.0 ms"] {
            assert!(screen[2].contains(text), "{text}: {screen:#?}");
        }
        for text in ["2    10.0.0.2:80", "unreachable", "17 (2 KiB)", " 3 "] {
            assert!(screen[3].contains(text), "{text}: {screen:#?}");
        }
        assert!(screen[4].contains("node 2, last error: the connection broke after"), "{screen:#?}");

        configuration.close().await;
    }

    #[tokio::test]
    async fn narrow_screen_does_not_truncate_cells_or_errors() {
        let nodes = ["192.168.100.101:18080", "192.168.100.102:18080"];
        let mut stats = stats(&Configuration::builder().nodes(nodes).connect_lazy().unwrap());
        stats.nodes[1].stats.missed = 123_456_789_012;
        let mut view = View::new(2);
        view.update(&stats);
        view.set_connect_errors([(stats.nodes[1].id, "a long cause ".repeat(9) + "ends here")].into());

        let words = |width| -> Vec<String> {
            render(&view, width, 24)[1..4]
                .concat()
                .replace('│', " ")
                .split_whitespace()
                .map(str::to_owned)
                .collect()
        };
        let all_words = words(200);
        for width in 10..130 {
            assert!(
                words(width).iter().all(|word| all_words.contains(word)),
                "{:#?}",
                render(&view, width, 24)
            );
        }
        let screen = render(&view, 80, 24).join("\n");

        for text in
            [nodes[1], "unreachable", "120 µs", "17 (2 KiB)", "123456789012", "ends here", "no room for"]
        {
            assert!(screen.contains(text), "{text}:\n{screen}");
        }
    }

    /// Drawing must not panic, however small the terminal is.
    #[tokio::test]
    async fn draws_many_nodes_at_any_screen_size() {
        let addresses = (1..=100).map(|node| format!("10.0.0.{node}:80"));
        let configuration = Configuration::builder().nodes(addresses).connect_lazy().unwrap();
        let mut view = View::new(100);

        for (width, height) in [(1, 1), (10, 3), (80, 24), (300, 200)] {
            render(&view, width, height);
            view.update(&configuration.stats());
            render(&view, width, height);
        }

        configuration.close().await;
    }
}
