//! Assembles the files that a reader has at the end of the tutorial, for use in `tests/pages/first_day.rs`.

use std::error::Error;
use std::fs;
use std::path::Path;

/// Edits that make the simulation expect the failure shown in the tutorial. The failure must occur within the
/// default seeds, and shrinking is turned off to save time.
const EXPECT_THE_BUG: [(&str, &str); 2] = [
    ("#[test]", "#[test] #[should_panic(expected = \"the history is not linearizable\")]"),
    ("Simulation::new()", "Simulation::new().fixed_seeds(1..21).shrink(false)"),
];

/// The corrected code runs with only a few seeds, because `examples/protocols` already tests the same
/// protocol with many. Set `GORUMS_SEEDS` to run more.
const FEW_SEEDS: &str = "Simulation::new().seeds(5)";

/// Writes the tutorial's files to `directory`.
pub(crate) fn write(directory: &Path) -> Result<(), Box<dyn Error>> {
    let [service, first_calls] = blocks("quick-start.md", "rust")?;
    let [client] = blocks("first-protocol.md", "rust")?;
    let [simulation] = blocks("first-simulation.md", "rust")?;
    let [fix] = blocks("first-simulation.md", "diff")?;
    let [program] = blocks("first-cluster.md", "rust")?;
    let [certificates, _start_a_node] = blocks("first-cluster.md", "sh")?;

    let fixed_client = replace(&client, &diff_side(&fix, '+'), &diff_side(&fix, '-'))?;
    let failing_simulation =
        EXPECT_THE_BUG.iter().try_fold(simulation.clone(), |code, (old, new)| replace(&code, old, new))?;

    fs::create_dir_all(directory)?;
    for (name, text) in [
        ("service.rs", service),
        ("first_calls.rs", first_calls),
        ("client.rs", client),
        ("failing_simulation.rs", failing_simulation),
        ("fixed_client.rs", fixed_client),
        ("simulation.rs", replace(&simulation, "Simulation::new()", FEW_SEEDS)?),
        ("program.rs", program),
        ("certificates.sh", certificates),
    ] {
        fs::write(directory.join(name), text)?;
    }
    Ok(())
}

/// Returns the page's code blocks in `language`. Fails unless there are exactly `N`, so that a new block
/// cannot go untested.
pub(crate) fn blocks<const N: usize>(page: &str, language: &str) -> Result<[String; N], Box<dyn Error>> {
    let text = fs::read_to_string(Path::new("src").join(page))?;
    let all = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let chosen = all.filter(|(label, _)| label.starts_with(language)).map(|(_, code)| code.to_owned());

    let wrong_count = |_| format!("{page}: the build script expects {N} {language} code blocks").into();
    chosen.collect::<Vec<_>>().try_into().map_err(wrong_count)
}

/// Returns one side of a diff, by dropping the lines that start with `omitted` and stripping the first
/// column.
fn diff_side(diff: &str, omitted: char) -> String {
    diff.split_inclusive('\n').filter(|line| !line.starts_with(omitted)).map(|line| &line[1..]).collect()
}

/// Replaces the first occurrence of `old`, and fails if there is none.
fn replace(code: &str, old: &str, new: &str) -> Result<String, Box<dyn Error>> {
    let (before, after) =
        code.split_once(old).ok_or_else(|| format!("the tutorial's code does not contain:\n{old}"))?;
    Ok([before, new, after].concat())
}
