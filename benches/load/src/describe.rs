//! Text descriptions of setups, for tables and plots.

use crate::args::display_bytes;
use crate::plan::Row;
use crate::setup::{Scenario, Setup};
use crate::tail::Tail;

/// A property's name, and a function that formats its value for a setup. An empty value is not shown.
pub(crate) type Property = (&'static str, fn(&Setup) -> String);

/// The properties that distinguish cells and contenders.
pub(crate) const PROPERTIES: &[Property] = &[
    ("scenario", |setup| {
        match setup.scenario {
            Scenario::Calls => "",
            Scenario::BlackHole => "a node never reads",
            Scenario::Idle => "idle",
            Scenario::Connect => "connect and call",
        }
        .to_owned()
    }),
    ("contender", |setup| setup.contender.to_string()),
    ("call", |setup| setup.call.to_string()),
    ("nodes", |setup| setup.nodes.to_string()),
    ("payload", |setup| display_bytes(setup.request_bytes)),
    ("reply", |setup| {
        let is_echo = setup.reply_bytes == setup.request_bytes;
        if is_echo { String::new() } else { display_bytes(setup.reply_bytes) }
    }),
    ("in flight", |setup| setup.in_flight.to_string()),
    ("clients", |setup| if setup.clients == 1 { String::new() } else { setup.clients.to_string() }),
    ("rate", |setup| setup.rate.map_or_else(String::new, |rate| format!("{rate}/s"))),
    ("workers", |setup| setup.workers.to_string()),
    ("local node", |setup| if setup.local_node { "yes" } else { "" }.to_owned()),
    ("tail", |setup| setup.conditions.tail.map_or("", Tail::describe).to_owned()),
    ("with", |setup| setup.conditions.describe()),
];

/// Describes the properties in which the cell of `row` differs from the cells of the other rows.
pub(crate) fn differences(row: &Row, rows: &[Row]) -> Vec<String> {
    let describe = |&(name, value): &Property| {
        let own = value(&row.setup);
        let differs = name != "contender" && rows.iter().any(|other| value(&other.setup) != own);
        let is_count = own.parse::<usize>().is_ok();
        let name = if own == "1" { name.trim_end_matches('s') } else { name };
        (differs && !own.is_empty()).then(|| if is_count { format!("{own} {name}") } else { own })
    };
    PROPERTIES.iter().filter_map(describe).collect()
}
