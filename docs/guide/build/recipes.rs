//! Inserts the guide's code blocks into the tests in `tests/pages/outages`.
//!
//! In those tests, the line `recipe!("page.md#heading");` expands to the first Rust block under that heading,
//! and `"page.md#heading/2"` selects the second. `recipe!("..", until = "text");` takes only the code before
//! that text, and `from = "text"` takes the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::path::Path;

const TESTS: &str = "tests/pages/outages";

/// Writes the expanded tests to `directory`, along with `untested.txt`, which lists the blocks that may make
/// calls but are not used by any test.
pub(crate) fn write(directory: &Path) -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={TESTS}");
    fs::create_dir_all(directory)?;

    let mut blocks = BTreeMap::new();
    for page in fs::read_dir("src")? {
        let page = page?;
        if page.path().extension().is_some_and(|extension| extension == "md") {
            let text = fs::read_to_string(page.path())?;
            blocks.extend(rust_blocks(&page.file_name().to_string_lossy(), &text));
        }
    }

    let may_call = |code: &str| code.contains(".await") || code.contains(".send()");
    let mut untested: BTreeSet<_> =
        blocks.iter().filter(|(_, code)| may_call(code)).map(|(name, _)| name.as_str()).collect();

    for test in fs::read_dir(TESTS)? {
        let test = test?;
        let mut completed = String::new();
        for line in fs::read_to_string(test.path())?.split_inclusive('\n') {
            let Some(arguments) = line.trim_start().strip_prefix("recipe!(\"") else {
                completed.push_str(line);
                continue;
            };

            let (name, part) = arguments.split_once('"').unwrap_or_default();
            let code = blocks.get(name).and_then(|code| select(code, part));
            let missing = || format!("{}: the guide has no code for {}", test.path().display(), line.trim());
            completed.push_str(code.ok_or_else(missing)?);
            untested.remove(name);
        }
        fs::write(directory.join(test.file_name()), completed)?;
    }

    Ok(fs::write(directory.join("untested.txt"), Vec::from_iter(untested).join("\n"))?)
}

/// Returns the part of `code` that the second argument of `recipe!` selects, or all of it if there is no such
/// argument.
fn select<'a>(code: &'a str, argument: &str) -> Option<&'a str> {
    let mut pieces = argument.split('"');
    let (Some(keyword), Some(text)) = (pieces.next(), pieces.next()) else { return Some(code) };

    let (before, rest) = code.split_at(code.find(text)?);
    match keyword {
        ", until = " => Some(before),
        ", from = " => Some(rest),
        _ => None,
    }
}

/// Returns the name and code of each Rust block on a page.
fn rust_blocks(page: &str, text: &str) -> Vec<(String, String)> {
    let mut blocks = Vec::new();
    let mut section = String::new();
    let mut count = 0;

    let mut lines = text.split_inclusive('\n');
    while let Some(line) = lines.next() {
        if let Some(language) = line.strip_prefix("```") {
            let code = lines.by_ref().take_while(|line| !line.starts_with("```")).collect();
            if language.starts_with("rust") {
                count += 1;
                let name = if count == 1 { section.clone() } else { format!("{section}/{count}") };
                blocks.push((name, code));
            }
        } else if let Some(heading) = line.strip_prefix('#')
            && let Some(title) = heading.trim_start_matches('#').strip_prefix(' ')
        {
            section = format!("{page}#{}", anchor(title));
            count = 0;
        }
    }

    blocks
}

/// Returns the link anchor for a heading.
fn anchor(title: &str) -> String {
    let mut anchor = title.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
    anchor
}
