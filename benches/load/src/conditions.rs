//! Options that make a benchmark more like a real deployment: handlers, separate processes, TLS, metrics,
//! simulated work, tail latency, network latency and load spikes.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::handler::Handler;
use crate::tail::Tail;

/// The conditions of a measurement. By default there are none.
#[derive(Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Conditions {
    /// What a node does for each unary request
    #[arg(long, value_enum, value_name = "NAME", default_value = "echo", conflicts_with = "remotes")]
    pub(crate) handler: Handler,
    /// Make gorums call a `parallel` method; for quorum-majority
    #[arg(long, conflicts_with_all = ["remotes", "style"])]
    pub(crate) parallel: bool,
    /// How gorums makes a quorum-majority call
    #[arg(long, value_enum, value_name = "NAME", default_value = "plain", conflicts_with = "remotes")]
    pub(crate) style: CallStyle,
    /// Run each node in a separate process
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) processes: bool,
    /// Use mutual TLS; for gorums and tonic
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) tls: bool,
    /// Record gorums metrics for Prometheus, and render them once per second
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) metrics: bool,
    /// With `--metrics`, record only one in N durations in histograms
    #[arg(long, value_name = "N", requires = "metrics")]
    pub(crate) sample_histograms: Option<u32>,
    /// Make each unary request occupy one of a node's four workers for this long, with a 5 s call timeout;
    /// for gorums and tonic
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, conflicts_with = "remotes")]
    pub(crate) work: Option<Duration>,
    /// With `--work`, make each node take this much longer per request than the node before it
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, requires = "work")]
    pub(crate) work_step: Option<Duration>,
    /// With `--work` and `--rate`, make some requests take much longer, and measure the extra work that
    /// duplicate requests cause
    #[arg(long, value_enum, value_name = "CAUSE", requires = "work", requires = "rate")]
    #[arg(conflicts_with_all = ["processes", "local_node"])]
    pub(crate) tail: Option<Tail>,
    /// Put the nodes behind 1 Gbit/s links with these round-trip times, such as `2ms,80ms,150ms`
    #[arg(long, value_name = "TIMES", value_parser = humantime::parse_duration, value_delimiter = ',')]
    #[arg(conflicts_with = "remotes")]
    pub(crate) round_trips: Vec<Duration>,
    /// Disable lean frames in gorums, as a proxy or a Go node would
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) no_lean_frames: bool,
    /// Start this many extra calls per second during the warm-up, and measure the recovery time: how long
    /// after the spike calls still fail or take over 100 ms
    #[arg(long, value_name = "CALLS", value_parser = clap::value_parser!(u64).range(1..), requires = "rate")]
    pub(crate) spike: Option<u64>,
}

impl Conditions {
    /// Returns how long a request occupies a worker of the node with this index.
    pub(crate) fn work_at(&self, index: usize) -> Option<Duration> {
        let steps = u32::try_from(index).unwrap_or(u32::MAX);
        self.work.map(|work| work.saturating_add(self.work_step.unwrap_or_default().saturating_mul(steps)))
    }

    /// Describes the conditions that differ from the defaults.
    pub(crate) fn describe(&self) -> String {
        let flags = [
            (self.processes, "processes"),
            (self.tls, "mutual TLS"),
            (self.metrics, "metrics"),
            (self.no_lean_frames, "no lean frames"),
        ];
        let mut parts: Vec<String> =
            flags.iter().filter(|(is_set, _)| *is_set).map(|&(_, name)| name.into()).collect();
        parts.extend(self.sample_histograms.map(|n| format!("1 in {n} sampled")));
        parts.extend((self.handler != Handler::Echo).then(|| format!("handler {}", self.handler)));
        parts.extend(self.parallel.then(|| "parallel".into()));
        match self.style {
            CallStyle::Plain => {}
            CallStyle::Each => parts.push("each".into()),
            CallStyle::Middleware => parts.push("middleware".into()),
        }
        parts.extend(self.work.map(|work| format!("{work:?} of work")));
        parts.extend(self.work_step.map(|step| format!("{step:?} more at each further node")));
        parts.extend(self.spike.map(|rate| format!("a spike of {rate}/s")));
        if !self.round_trips.is_empty() {
            parts.push(format!("round trips {:?}", self.round_trips));
        }

        parts.join(" + ")
    }
}

/// The ways in which gorums can make a majority call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CallStyle {
    /// A quorum call with default options
    #[default]
    Plain,
    /// Use `each` with a function that makes one call per node
    Each,
    /// Use `newest()` with retries, and send metadata that a server interceptor checks
    Middleware,
}
