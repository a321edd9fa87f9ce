//! Checks the guide's tables of which server settings apply to which request paths. Each cell is verified
//! from the outside, by running the same calls with and without the setting.

mod effect;
mod rows;
mod scene;
mod wire;
mod work;

use std::collections::BTreeMap;

use gorums_core::Server;
use gorums_core::testing::catalog::ServerSetting;

use self::rows::Row;
use self::scene::{Scene, Variant, Way};
use self::work::Work;

/// Observes the effect of a row's setting on one request path, and returns the text that the guide should
/// have in that cell.
fn observe(row: &Row, way: Way) -> &'static str {
    let has_effect = |variant| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let recorder = metrics_util::debugging::DebuggingRecorder::new();
        let _recording = metrics::set_default_local_recorder(&recorder);
        runtime.unwrap().block_on(async {
            let scene = Scene::start(row, way, variant).await?;
            Some(row.effect.is_seen(scene, &recorder).await)
        })
    };

    match (has_effect(Variant::Without), has_effect(Variant::OnServer)) {
        (Some(_), None) => "error",
        (Some(false), Some(true)) => "yes",
        (Some(false), Some(false)) => {
            let follows =
                row.on_configuration.is_some() && has_effect(Variant::OnConfiguration) == Some(true);
            if follows { "config" } else { "no" }
        }
        (Some(true), Some(true)) if row.if_seen_anyway.is_some() => row.if_seen_anyway.unwrap(),
        seen => panic!("{}, {way:?}: {:?} without and with the setting: {seen:?}", row.label, row.effect),
    }
}

/// Parses the table on a page of the guide, and returns each row's cells by label. Skips headings, which are
/// rows without cells.
fn table(page: &str) -> BTreeMap<String, Vec<String>> {
    let text =
        std::fs::read_to_string(format!("{}/../docs/guide/src/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let header = format!("| | {} |", Way::ALL.map(Way::title).join(" | "));
    let table = text.split("\n\n").find(|block| block.starts_with(&header));
    let rows =
        table.unwrap_or_else(|| panic!("{page} has no table that starts with {header}")).lines().skip(2);

    let row = |line: &str| {
        let mut cells =
            line.split('|').map(|cell| cell.trim().replace("**", "")).filter(|cell| !cell.is_empty());
        (cells.next().unwrap(), cells.collect::<Vec<_>>())
    };
    rows.map(row).filter(|(_, cells)| !cells.is_empty()).collect()
}

fn assert_page_is_true(page: &str, rows: &[Row]) {
    let mut printed = table(page);
    let mut wrong = Vec::new();
    for row in rows {
        let seen = Way::ALL.map(|way| observe(row, way));
        if printed.remove(row.label).is_none_or(|cells| cells != seen) {
            wrong.push(format!("| {} | {} |", row.label, seen.join(" | ")));
        }
    }

    assert!(wrong.is_empty(), "{page} lacks these rows, as they were observed:\n{}", wrong.join("\n"));
    assert!(printed.is_empty(), "no test observes these rows of {page}: {printed:?}");
}

#[test]
fn the_table_of_settings_is_true() {
    let rows: Vec<_> = ServerSetting::ALL.iter().flat_map(|setting| rows::of(*setting)).collect();
    assert_page_is_true("symmetric.md", &rows);
}

#[test]
fn the_table_of_checks_is_true() {
    assert_page_is_true("security.md", &rows::of_checks());
}

#[test]
fn each_row_sets_its_setting() {
    for setting in ServerSetting::ALL {
        for row in rows::of(*setting) {
            let server = (row.on_server)(Server::builder(), &Work::default());
            assert!(ServerSetting::of(&server).contains(setting), "{}", row.label);
        }
    }
}
