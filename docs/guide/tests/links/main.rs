//! Checks the book's structure: every page is in the summary and in the doctests, every link resolves, and
//! every picture exists, is valid XML and has alternative text. The submodules check that what the pages
//! quote matches the code.
#![allow(clippy::unwrap_used, reason = "a test")]

mod checklists;
mod limits;
mod messages;
mod outside;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

/// The relative path from a page to the repository root.
const REPOSITORY: &str = "../../../";

fn guide() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn source() -> PathBuf {
    guide().join("src")
}

fn repository() -> PathBuf {
    guide().join("../..").canonicalize().unwrap()
}

/// The links, pictures, anchors and code blocks on a page.
#[derive(Debug, Default)]
struct Page {
    links: Vec<String>,
    /// The path and alternative text of each picture.
    pictures: Vec<(String, String)>,
    anchors: BTreeSet<String>,
    /// The language tag and text of each code block.
    code: Vec<(String, String)>,
}

impl Page {
    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));

        let mut page = Self::default();
        let mut heading: Option<String> = None;
        let mut picture: Option<(String, String)> = None;
        let mut in_code = false;

        for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. }) => page.links.push(dest_url.to_string()),
                Event::Start(Tag::Image { dest_url, .. }) => {
                    picture = Some((dest_url.to_string(), String::new()));
                }
                Event::End(TagEnd::Image) => page.pictures.extend(picture.take()),
                Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&heading.take().unwrap()),
                Event::Start(Tag::CodeBlock(kind)) => {
                    let CodeBlockKind::Fenced(language) = kind else {
                        panic!("{}: code blocks must be fenced, not indented", path.display())
                    };
                    page.code.push((language.to_string(), String::new()));
                    in_code = true;
                }
                Event::End(TagEnd::CodeBlock) => in_code = false,
                Event::Text(text) if in_code => page.code.last_mut().unwrap().1.push_str(&text),
                Event::Text(text) | Event::Code(text) => {
                    if let Some((_, words)) = &mut picture {
                        words.push_str(&text);
                    } else if let Some(heading) = &mut heading {
                        heading.push_str(&text);
                    }
                }
                _ => {}
            }
        }

        page
    }

    /// Records a heading's anchor, derived in the same way as in GitHub and mdBook.
    fn add_anchor(&mut self, heading: &str) {
        let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        let anchor: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
        let anchor = anchor.to_lowercase();
        assert!(self.anchors.insert(anchor.clone()), "two headings have the anchor #{anchor}");
    }
}

/// Returns the book's pages, keyed by file name.
fn pages() -> BTreeMap<String, Page> {
    let files = fs::read_dir(source()).unwrap().map(|entry| entry.unwrap().path());
    let pages = files.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let named = pages.map(|path| (path.file_name().unwrap().to_str().unwrap().to_owned(), Page::read(&path)));
    named.filter(|(name, _)| name != "SUMMARY.md").collect()
}

fn names(pages: &BTreeMap<String, Page>) -> BTreeSet<String> {
    pages.keys().cloned().collect()
}

#[test]
fn summary_lists_every_page_exactly_once() {
    let links = Page::read(&source().join("SUMMARY.md")).links;
    let listed: BTreeSet<_> = links.iter().cloned().collect();
    assert_eq!(listed.len(), links.len(), "a page is listed twice");
    assert_eq!(listed, names(&pages()));
}

/// Every page must be listed in `lib.rs`, except for the tutorial pages, which `build/first_day.rs` compiles.
/// The pages are listed individually so that the test output names each one.
#[test]
fn code_on_every_page_is_compiled() {
    let library = fs::read_to_string(guide().join("lib.rs")).unwrap();
    let first_day = fs::read_to_string(guide().join("build/first_day.rs")).unwrap();

    for (name, page) in pages() {
        let is_first_day = first_day.contains(&format!("blocks(\"{name}\", \"rust\")"));
        assert!(is_first_day || library.contains(&format!(": \"{name}\"")), "{name} is not in lib.rs");

        for (language, _) in page.code {
            let ignored = language.split(',').any(|word| matches!(word, "ignore" | "text" | ""));
            assert!(!language.starts_with("rust") || !ignored, "{name} has Rust that is not compiled");
            assert!(!language.is_empty(), "{name} has a block of code without a language");
        }
    }
}

#[test]
fn every_link_resolves() {
    let pages = pages();
    let mut broken = Vec::new();
    let mut external_files = BTreeMap::new();

    for (name, page) in &pages {
        for link in &page.links {
            if !resolves(name, link, &pages, &mut external_files) {
                broken.push(format!("{name}: {link}"));
            }
        }
    }

    assert!(broken.is_empty(), "{broken:#?}");
}

/// Returns whether `link` on the page `from` has a valid target. `external_files` caches the anchors of files
/// outside the book.
fn resolves(
    from: &str,
    link: &str,
    pages: &BTreeMap<String, Page>,
    external_files: &mut BTreeMap<PathBuf, Page>,
) -> bool {
    let (target, anchor) =
        link.split_once('#').map_or((link, None), |(target, anchor)| (target, Some(anchor)));

    if let Some(path) = target.strip_prefix(REPOSITORY) {
        let path = repository().join(path);
        let inside = !path.components().any(|part| part == Component::ParentDir);
        let Some(anchor) = anchor else { return inside && path.exists() };
        if !inside || !path.is_file() {
            return false;
        }
        let page = external_files.entry(path).or_insert_with_key(|path| Page::read_anchors(path));
        return page.anchors.contains(anchor);
    }

    if target.starts_with("https://") {
        return true;
    }

    let target = if target.is_empty() { from } else { target };
    let Some(page) = pages.get(target) else { return false };
    anchor.is_none_or(|anchor| page.anchors.contains(anchor))
}

impl Page {
    /// Reads only the anchors from a file outside the book, where duplicate headings are allowed.
    fn read_anchors(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap();
        let mut page = Self::default();
        let headings = text.lines().filter(|line| line.starts_with('#'));
        for heading in headings {
            let mut one = Self::default();
            one.add_anchor(&heading.trim_start_matches('#').replace('`', ""));
            page.anchors.append(&mut one.anchors);
        }
        page
    }
}

#[test]
fn every_picture_is_valid_svg_with_alt_text_and_title() {
    let mut used = BTreeSet::new();
    for (name, page) in pages() {
        for (picture, words) in page.pictures {
            assert!(words.split_whitespace().count() >= 4, "{name}: {picture} needs alternative text");
            used.insert(picture);
        }
    }

    let entries = fs::read_dir(source().join("pictures")).unwrap();
    let on_disk: BTreeSet<_> =
        entries.map(|entry| format!("pictures/{}", entry.unwrap().file_name().to_str().unwrap())).collect();
    assert_eq!(used, on_disk);

    for picture in on_disk {
        let text = fs::read_to_string(source().join(&picture)).unwrap();
        let document = roxmltree::Document::parse(&text).unwrap_or_else(|error| panic!("{picture}: {error}"));
        assert!(document.root_element().has_tag_name(("http://www.w3.org/2000/svg", "svg")), "{picture}");
        assert!(
            document.descendants().any(|node| node.tag_name().name() == "title"),
            "{picture} needs a title"
        );
    }
}

#[test]
fn proto_page_matches_compiled_proto_file() {
    let file = fs::read_to_string(guide().join("proto/storage.proto")).unwrap();
    let page = Page::read(&source().join("services.md"));
    assert!(page.code.iter().any(|(language, text)| language == "proto" && *text == file));
}
