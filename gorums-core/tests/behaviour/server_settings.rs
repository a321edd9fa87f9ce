//! Checks the table in `ServerBuilder`'s docs of which settings apply to which request paths. Each cell is
//! verified from the outside, by running the same calls with and without the setting.

mod effect;
mod fixture;
mod rows;
mod wire;
mod work;

use std::collections::BTreeMap;

use gorums_core::Server;
use gorums_core::testing::catalog::ServerSetting;

use self::fixture::{Fixture, RequestPath, Variant};
use self::rows::Row;
use self::work::Work;

const PAGE: &str = include_str!("../../src/server/request_paths.md");

/// Observes the effect of a row's setting on one request path, and returns the text that the table should
/// have in that cell.
fn observe(row: &Row, path: RequestPath) -> &'static str {
    let has_effect = |variant| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let recorder = metrics_util::debugging::DebuggingRecorder::new();
        let _recording = metrics::set_default_local_recorder(&recorder);
        runtime.unwrap().block_on(async {
            let fixture = Fixture::start(row, path, variant).await?;
            Some(row.effect.is_seen(fixture, &recorder).await)
        })
    };

    match (has_effect(Variant::Without), has_effect(Variant::OnServer)) {
        (Some(_), None) => "error",
        (Some(false), Some(true)) => "yes",
        (Some(false), Some(false)) => {
            let follows_configuration =
                row.on_configuration.is_some() && has_effect(Variant::OnConfiguration) == Some(true);
            if follows_configuration { "config" } else { "no" }
        }
        (Some(true), Some(true)) if row.if_seen_anyway.is_some() => row.if_seen_anyway.unwrap(),
        observed => {
            panic!(
                "{}, {path:?}: {:?} without and with the setting: {observed:?}; see rows.rs and effect.rs in gorums-core/tests/behaviour/server_settings",
                row.label, row.effect
            )
        }
    }
}

/// Parses the documented table, and returns each row's cells by label. Skips headings, which are rows without
/// cells.
fn table() -> BTreeMap<String, Vec<String>> {
    let header = format!("| | {} |", RequestPath::ALL.map(RequestPath::title).join(" | "));
    let table = PAGE.split("\n\n").find(|block| block.starts_with(&header));
    let rows = table.unwrap_or_else(|| panic!("no table starts with {header}")).lines().skip(2);

    let row = |line: &str| {
        let mut cells =
            line.split('|').map(|cell| cell.trim().replace("**", "")).filter(|cell| !cell.is_empty());
        (cells.next().unwrap(), cells.collect::<Vec<_>>())
    };
    rows.map(row).filter(|(_, cells)| !cells.is_empty()).collect()
}

#[test]
fn documented_table_matches_behaviour() {
    let settings = ServerSetting::ALL.iter().flat_map(|setting| rows::of(*setting));

    let mut documented = table();
    let mut mismatches = Vec::new();
    for row in settings.chain(rows::without_setting()) {
        let observed = RequestPath::ALL.map(|path| observe(&row, path));
        if documented.remove(row.label).is_none_or(|cells| cells != observed) {
            mismatches.push(format!("| {} | {} |", row.label, observed.join(" | ")));
        }
    }

    assert!(
        mismatches.is_empty(),
        "add or correct these rows in gorums-core/src/server/request_paths.md:\n{}",
        mismatches.join("\n")
    );
    assert!(
        documented.is_empty(),
        "add these documented rows to gorums-core/tests/behaviour/server_settings/rows.rs: {documented:?}"
    );
}

#[test]
fn each_row_applies_its_setting() {
    for setting in ServerSetting::ALL {
        for row in rows::of(*setting) {
            let server = (row.on_server)(Server::builder(), &Work::default());
            assert!(
                ServerSetting::of(&server).contains(setting),
                "the row {} in gorums-core/tests/behaviour/server_settings/rows.rs does not apply {setting:?}, \
                 or `of` in gorums-core/src/testing/catalog/settings.rs does not report it",
                row.label
            );
        }
    }
}
