//! Replaces the generated parts of a Markdown page.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

/// A section's name, and the Markdown that the page shows for it.
pub(super) type Fragment<'a> = (&'a str, String);

/// The marker that ends a fragment.
const END: &str = "<!-- end -->";

/// Replaces the text between each fragment's markers. Returns the fragments that have no markers in the page.
pub(super) fn replace<'a>(page: &Path, fragments: Vec<Fragment<'a>>) -> Result<Vec<Fragment<'a>>> {
    let mut text = fs::read_to_string(page).with_context(|| format!("cannot read {}", page.display()))?;

    let mut unplaced = Vec::new();
    for (name, fragment) in fragments {
        match replaced(&text, name, &fragment).with_context(|| format!("in {}", page.display()))? {
            Some(updated) => text = updated,
            None => unplaced.push((name, fragment)),
        }
    }

    fs::write(page, text).with_context(|| format!("cannot write {}", page.display()))?;
    Ok(unplaced)
}

/// Returns `page` with `fragment` inserted, or `None` if the page has no markers for `name`.
fn replaced(page: &str, name: &str, fragment: &str) -> Result<Option<String>> {
    let mark = format!("<!-- figures: {name} -->");
    let Some((before, rest)) = page.split_once(&mark) else { return Ok(None) };
    let Some((_, after)) = rest.split_once(END) else { bail!("`{mark}` has no matching `{END}`") };
    Ok(Some(format!("{before}{mark}\n{}\n{END}{after}", fragment.trim_end())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_text_between_markers() {
        let page = "a\n<!-- figures: x -->\nold\n<!-- end -->\nb\n<!-- figures: y -->\n<!-- end -->\nc\n";

        let once = replaced(page, "x", "new\n").unwrap().unwrap();
        assert_eq!(once, page.replace("old", "new"));
        assert_eq!(replaced(&once, "x", "new").unwrap(), Some(once), "replacing should be idempotent");
        assert_eq!(replaced(page, "z", "new").unwrap(), None, "the page has no markers for `z`");
        assert!(replaced("<!-- figures: x -->", "x", "new").is_err(), "the end marker is missing");
    }
}
