//! JSON output.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::machine::Machine;
use crate::plan::Row;

/// All results, and the machine that they were measured on.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Document {
    pub(crate) machine: Machine,
    pub(crate) rows: Vec<Row>,
}

pub(super) fn json(rows: &[Row]) -> Result<String> {
    let document = Document { machine: Machine::current(), rows: rows.to_vec() };
    Ok(serde_json::to_string_pretty(&document)?)
}
