//! Options that make a benchmark more like a deployment: handlers, processes, TLS, metrics, work, distance and spikes.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::handler::Handler;

/// The conditions of a measurement. By default there are none.
#[derive(Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Conditions {
    /// What a node does for each request that has one reply
    #[arg(long, value_enum, value_name = "NAME", default_value = "echo", conflicts_with = "remotes")]
    pub(crate) handler: Handler,
    /// Let gorums call a method that is `parallel`; for the type quorum-majority
    #[arg(long, conflicts_with_all = ["remotes", "style"])]
    pub(crate) parallel: bool,
    /// How gorums makes a call of the type quorum-majority
    #[arg(long, value_enum, value_name = "NAME", default_value = "plain", conflicts_with = "remotes")]
    pub(crate) style: CallStyle,
    /// Run each node in a process of its own
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) processes: bool,
    /// Use mutual TLS; for gorums and tonic
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) tls: bool,
    /// Record the metrics of gorums for Prometheus, and render them each second
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) metrics: bool,
    /// With `--metrics`, let histograms record only one in so many durations
    #[arg(long, value_name = "N", requires = "metrics")]
    pub(crate) sample_histograms: Option<u32>,
    /// Each request with one reply occupies one of a node's four workers for so long, and calls have 5 s; for gorums and tonic
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, conflicts_with = "remotes")]
    pub(crate) work: Option<Duration>,
    /// Put the nodes behind links of 1 Gbit/s with these round trips, such as `2ms,80ms,150ms`
    #[arg(long, value_name = "TIMES", value_parser = humantime::parse_duration, value_delimiter = ',')]
    #[arg(conflicts_with = "remotes")]
    pub(crate) round_trips: Vec<Duration>,
    /// Turn the lean frames of gorums off, as a proxy or a Go node does
    #[arg(long, conflicts_with = "remotes")]
    pub(crate) no_lean_frames: bool,
    /// Start this number of extra calls each second during the warm-up, and measure the recovery: the time after it until no
    /// more calls fail or take over 100 ms
    #[arg(long, value_name = "CALLS", value_parser = clap::value_parser!(u64).range(1..), requires = "rate")]
    pub(crate) spike: Option<u64>,
}

impl Conditions {
    /// Those that are set, in words.
    pub(crate) fn describe(&self) -> String {
        let flags = [
            (self.processes, "processes"),
            (self.tls, "mutual TLS"),
            (self.metrics, "metrics"),
            (self.no_lean_frames, "no lean frames"),
        ];
        let mut parts: Vec<String> = flags.iter().filter(|flag| flag.0).map(|flag| flag.1.into()).collect();
        parts.extend(self.sample_histograms.map(|n| format!("1 in {n} sampled")));
        parts.extend((self.handler != Handler::Echo).then(|| format!("handler {}", self.handler)));
        parts.extend(self.parallel.then(|| "parallel".into()));
        match self.style {
            CallStyle::Plain => {}
            CallStyle::Each => parts.push("each".into()),
            CallStyle::Middleware => parts.push("middleware".into()),
        }
        parts.extend(self.work.map(|work| format!("{work:?} of work")));
        parts.extend(self.spike.map(|rate| format!("a spike of {rate}/s")));
        if !self.round_trips.is_empty() {
            parts.push(format!("round trips {:?}", self.round_trips));
        }
        parts.join(" + ")
    }
}

/// The ways in which gorums can ask a majority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CallStyle {
    /// A quorum call with default options
    #[default]
    Plain,
    /// `each`, with a function that makes one call to its node
    Each,
    /// `newest()` with retries and metadata, which an interceptor of each server checks
    Middleware,
}
