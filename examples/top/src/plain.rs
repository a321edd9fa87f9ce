//! Plain text output, for pipes and scripts.

use std::io::{IsTerminal, Write, stdout};
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use gorums::{Configuration, NodeState};
use tokio::signal::ctrl_c;
use tokio::time::{Instant, interval};

use crate::view::{self, View};

/// Prints one table, as soon as every node is either connected or known to be unreachable.
pub(crate) async fn once(configuration: &Configuration) -> std::io::Result<ExitCode> {
    let connected = configuration.wait_connected().await.is_ok();
    print(&table(configuration))?;
    Ok(if connected { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// Prints a table at each interval, until Ctrl-C is pressed or the output pipe is closed.
pub(crate) async fn repeat(configuration: &Configuration, every: Duration) -> std::io::Result<ExitCode> {
    let _ = configuration.wait_connected().await;

    let start = Instant::now();
    let mut ticks = interval(every);
    // Reuse one signal listener, so that a Ctrl-C is not lost while a table is being printed.
    let mut interrupted = pin!(ctrl_c());
    loop {
        tokio::select! {
            biased;
            _ = &mut interrupted => return Ok(ExitCode::SUCCESS),
            _ = ticks.tick() => {}
        }

        let connected = configuration.iter().filter(|node| node.state() == NodeState::Connected).count();
        let elapsed = start.elapsed().as_secs_f64();
        let size = configuration.len();
        let text = format!(
            "after {elapsed:.1} s, {connected} of {size} nodes connected\n{}\n",
            table(configuration)
        );

        match print(&text) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(ExitCode::SUCCESS),
            printed => printed?,
        }
    }
}

/// Formats the table. A terminal gets only the columns that fit. Other outputs get all columns, with one line
/// per node.
fn table(configuration: &Configuration) -> String {
    let stats = configuration.stats();
    let causes = view::connect_errors(configuration);

    if stdout().is_terminal() {
        let mut view = View::new(configuration.len());
        view.update(&stats);
        view.set_connect_errors(causes);
        return view.text(common::output::width());
    }

    let mut lines: Vec<_> = stats.to_string().lines().map(str::to_owned).collect();
    // Add each connect error to the last column, which contains the node's last error or `-`.
    for (line, node) in lines.iter_mut().skip(1).zip(&stats.nodes) {
        if let Some(cause) = causes.get(&node.id) {
            *line = line.strip_suffix('-').map_or_else(|| format!("{line}: "), str::to_owned) + cause;
        }
    }
    lines.join("\n")
}

fn print(text: &str) -> std::io::Result<()> {
    let mut out = stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}
