//! Checks the links on the pages outside the book, such as the READMEs and the changelog.

use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag};

use crate::{Page, repository, source};

/// Returns the Markdown files under `directory`, except for the book's pages and build output.
fn pages_under(directory: &Path) -> Vec<PathBuf> {
    let is_hidden = directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
    let is_generated = ["CACHEDIR.TAG", "pyvenv.cfg"].iter().any(|mark| directory.join(mark).exists());
    let is_book = directory == source().canonicalize().unwrap();
    if directory != repository() && (is_hidden || is_generated || is_book || directory.ends_with("target")) {
        return Vec::new();
    }

    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let (subdirectories, mut pages): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.extend(subdirectories.iter().flat_map(|directory| pages_under(directory)));
    pages
}

/// Returns a page's links to files. Links with a colon are URLs or, in the API docs, Rust paths.
fn file_links(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let links = Parser::new_ext(&text, Options::ENABLE_TABLES).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url.to_string()),
        _ => None,
    });
    links.filter(|link| !link.contains(':') && (link.starts_with('#') || link.contains(['/', '.']))).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    // rustdoc adds this section to the crate's page.
    if page.ends_with("docs/crate.md") && link == "#modules" {
        return true;
    }

    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    target.exists() && (anchor.is_empty() || Page::read_anchors(&target).anchors.contains(anchor))
}

#[test]
fn every_link_outside_the_book_resolves() {
    let pages = pages_under(&repository());
    assert!(pages.contains(&repository().join("examples/raft/README.md")));

    let mut broken = Vec::new();
    for page in pages {
        let links = file_links(&page).into_iter().filter(|link| !resolves(&page, link));
        broken.extend(links.map(|link| format!("{}: {link}", page.display())));
    }

    assert!(broken.is_empty(), "{broken:#?}");
}
