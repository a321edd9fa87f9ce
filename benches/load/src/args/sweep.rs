//! Sweeps, which repeat a measurement for several values of one option.

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::load::LoadArgs;
use super::values::{bytes, display_bytes, positive};
use crate::plan::Plan;
use crate::setup::{Scenario, Setup};

/// Options for the `sweep` command.
#[derive(Args, Clone, Debug)]
pub(crate) struct SweepArgs {
    /// The option that varies
    #[arg(long, value_enum)]
    pub(crate) axis: Axis,
    /// The values of this option, such as `1,4,16,64` [default: typical values]
    #[arg(long, value_delimiter = ',', value_name = "VALUES")]
    pub(crate) values: Vec<String>,
}

/// An option that a sweep can vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Axis {
    /// --nodes
    Nodes,
    /// --payload
    Payload,
    /// --in-flight
    InFlight,
    /// --clients
    Clients,
    /// --rate
    Rate,
    /// --workers
    Workers,
}

impl Axis {
    /// Returns the title of this axis in a plot.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Payload => "payload",
            Self::InFlight => "calls in flight",
            Self::Clients => "clients, each with its own connections",
            Self::Rate => "offered load (calls/s)",
            Self::Workers => "worker threads",
        }
    }

    /// Returns the value of this option in `setup`.
    pub(crate) fn of(self, setup: &Setup) -> usize {
        match self {
            Self::Nodes => setup.nodes,
            Self::Payload => setup.request_bytes,
            Self::InFlight => setup.in_flight,
            Self::Clients => setup.clients,
            Self::Rate => setup.rate.unwrap_or(0) as usize,
            Self::Workers => setup.workers,
        }
    }

    /// Formats a value of this option for display.
    pub(crate) fn display(self, value: usize) -> String {
        if self == Self::Payload { display_bytes(value) } else { value.to_string() }
    }

    pub(crate) fn defaults(self) -> &'static [&'static str] {
        match self {
            Self::Nodes => &["1", "3", "5", "9", "25", "100"],
            Self::Payload => &["16", "256", "1k", "4k", "16k", "64k"],
            Self::InFlight => &["1", "4", "16", "64", "256"],
            Self::Clients => &["1", "4", "16", "64"],
            Self::Rate => &["1000", "5000", "20000"],
            Self::Workers => &["0", "1", "2"],
        }
    }

    fn set(self, load: &mut LoadArgs, value: &str) -> Result<(), String> {
        match self {
            Self::Nodes => load.nodes = Some(positive(value)?),
            Self::Payload => load.payload = bytes(value)?,
            Self::InFlight => load.in_flight = Some(positive(value)?),
            Self::Clients => load.clients = positive(value)?,
            Self::Rate => load.rate = Some(positive(value)?),
            Self::Workers => load.workers = Some(value.parse().map_err(|_| "expected a number".to_owned())?),
        }
        Ok(())
    }
}

impl SweepArgs {
    /// Returns one plan that covers every value of the axis.
    pub(crate) fn plan(&self, load: &LoadArgs) -> Result<Plan> {
        let defaults = || self.axis.defaults().iter().copied().map(str::to_owned).collect();
        let values = if self.values.is_empty() { defaults() } else { self.values.clone() };

        let mut combined: Option<Plan> = None;
        for value in values {
            let mut load = load.clone();
            if let Err(reason) = self.axis.set(&mut load, &value) {
                bail!("invalid value `{value}` in --values: {reason}");
            }

            let plan =
                load.plan(Scenario::Calls).with_context(|| format!("invalid value `{value}` in --values"))?;
            match &mut combined {
                Some(combined) => combined.cells.extend(plan.cells),
                None => combined = Some(plan),
            }
        }
        combined.context("--values is empty: specify at least one value, such as `--values 1,4,16`")
    }
}
