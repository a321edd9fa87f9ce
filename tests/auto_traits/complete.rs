//! Checks that every public future and stream in `gorums-core` has a `has_traits!` line. The source scanner
//! relies on rustfmt's layout.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

const LINES: [&str; 3] = [include_str!("calls.rs"), include_str!("nodes.rs"), include_str!("testing.rs")];
const TRAITS: [&str; 6] = ["Future", "FusedFuture", "IntoFuture", "Stream", "FusedStream", "TryStream"];

#[test]
fn every_public_future_and_stream_is_checked() {
    // `.ci/user-crate` builds this test in another package.
    let root = option_env!("GORUMS_ROOT").unwrap_or(env!("CARGO_MANIFEST_DIR"));
    let files = files(&Path::new(root).join("gorums-core/src"));
    let source: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    let items = items(&source);
    assert!(items.contains(&"Requests::into_stream".to_owned()), "failed to parse the source: {items:?}");

    let lines = LINES.concat();
    let missing: Vec<_> =
        items.iter().filter(|item| !lines.lines().any(|line| checks_item(line, item))).collect();
    assert!(missing.is_empty(), "add a line to tests/auto_traits for each of {missing:?}");
}

#[test]
fn scanner_finds_every_kind_of_item() {
    let source = "
pub struct Public<T>(T);
pub(crate) struct Private;
impl<T: Fn() -> Vec<u8>> Public<T> {
    /// pub async fn in_a_comment() {}
    pub async fn waits(&self) {}
    pub(crate) async fn private(&self) {}
    pub fn takes(work: impl Future<Output = ()>) -> impl Iterator<Item = u8> {}
    pub fn wrapped(
        self,
    ) -> Result<impl futures_util::Stream<Item = [u8; 1]>, Error> {}
}
impl<T> Future for Public<T> {}
impl<T> IntoFuture for Public<T> {}
impl Stream for Private {}
pub trait Hook {
    fn call(&self) -> impl Future<Output = ()>;
    fn name(&self);
}
pub async fn free() {}
";

    assert_eq!(
        items(source),
        ["Public::waits", "Public::wrapped", "Public", "Public::into_future", "Hook::call", "free"]
    );

    assert!(checks_item("Public::<Vec<M>>::waits(any()) => Send;", "Public::waits"));
    assert!(checks_item("any::<gorums::Public<M>>() => Send;", "Public"));
    assert!(!checks_item("Public::<M>::waits(any()) => Send;", "Public"));
    assert!(!checks_item("NotPublic::waits(any()) => Send;", "Public::waits"));
}

fn files(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| files(&entry.unwrap().path())).collect()
    } else {
        path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()).into_iter().collect()
    }
}

/// Finds the public futures and streams in `source`. Each is listed as `Type` or `Type::method`, or by its
/// bare name if it is a free function or a method inside a macro.
fn items(source: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut owner = String::new();
    let mut is_in_trait = false;
    let mut offset = 0;

    for line in source.split_inclusive('\n') {
        // A signature may continue on the following lines.
        let from_here = &source[offset..];
        let head = || from_here.split(['{', ';']).next().unwrap();
        offset += line.len();

        // A line at the top level ends the previous trait or impl block.
        if line.starts_with(['}', '#']) || line.starts_with(char::is_alphabetic) && !line.starts_with("where")
        {
            owner = String::new();
            is_in_trait = false;
        }

        if let Some(rest) = line.strip_prefix("pub trait ") {
            owner = format!("{}::", first_word(rest));
            is_in_trait = true;
        } else if line.starts_with("impl") {
            match without_generics(head()).split_whitespace().collect::<Vec<_>>()[1..] {
                [name, "for", ty, ..] if is_future_or_stream(name) && is_public(source, ty) => {
                    let is_converted = name.ends_with("IntoFuture");
                    items.push(if is_converted { format!("{ty}::into_future") } else { ty.to_owned() });
                }
                [ty, ..] => owner = format!("{ty}::"),
                [] => {}
            }
        } else if let Some((qualifiers, rest)) = line.trim_start().split_once("fn ") {
            let is_visible = qualifiers.starts_with("pub ") || is_in_trait && !qualifiers.starts_with("//");
            if is_visible && (qualifiers.contains("async") || returns_future_or_stream(head())) {
                items.push(format!("{owner}{}", first_word(rest)));
            }
        }
    }
    items
}

fn returns_future_or_stream(signature: &str) -> bool {
    // The parameter list ends at the parenthesis that matches the first opening one.
    let mut depth = 0;
    let end = signature.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == ')' && depth == 0
    });

    let mut opaque_types = signature[end.unwrap_or(0)..].split("impl ").skip(1);
    opaque_types.any(|bounds| is_future_or_stream(bounds.split(['<', ' ']).next().unwrap()))
}

fn is_future_or_stream(path: &str) -> bool {
    TRAITS.contains(&path.rsplit("::").next().unwrap())
}

fn is_public(source: &str, ty: &str) -> bool {
    ["\npub struct ", "\npub enum "]
        .iter()
        .any(|start| source.split(start).skip(1).any(|rest| first_word(rest) == ty))
}

/// Returns whether `line` is the `has_traits!` check for `item`.
fn checks_item(line: &str, item: &str) -> bool {
    let Some((value, _)) = line.trim().split_once(" => ") else { return false };
    let ty = value.strip_prefix("any::<").and_then(|rest| rest.strip_suffix(">()"));
    let path = without_generics(ty.unwrap_or(value)).replace("::::", "::");
    let path = path.split('(').next().unwrap().trim_end_matches("::");
    path == item || path.ends_with(&format!("::{item}"))
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

fn without_generics(text: &str) -> String {
    let mut depth = 0;
    let is_outside = |c: &char| {
        depth += i32::from(*c == '<') - i32::from(*c == '>');
        depth == 0 && *c != '>'
    };
    text.replace("->", "").chars().filter(is_outside).collect()
}
