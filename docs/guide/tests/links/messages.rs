//! Checks that every message quoted on the "Troubleshooting" page appears in the code.

use crate::source::{code, code_spans, files, rows, runtime};

/// Returns the quoted part of each line in `code`, with each format placeholder replaced by `..`.
fn templates(code: &str) -> Vec<String> {
    let joined = code.replace("\\\n", "");
    let quoted = joined.lines().filter_map(|line| Some(line.split_once('"')?.1.rsplit_once('"')?.0));
    quoted.map(mask_placeholders).collect()
}

fn mask_placeholders(template: &str) -> String {
    let mut pieces = template.split('{');
    let start = pieces.next().unwrap().to_owned();
    pieces.fold(start, |text, piece| text + ".." + piece.split_once('}').map_or(piece, |(_, rest)| rest))
}

#[test]
fn every_quoted_message_is_in_the_code() {
    let printed: Vec<_> = files(&runtime()).iter().flat_map(|file| templates(&code(file))).collect();
    let rows = rows("troubleshooting.md", "message");
    assert!(!rows.is_empty(), "the page has no table of messages");

    let mut unknown = Vec::new();
    for row in rows {
        let messages = code_spans(&row[0]);
        assert!(!messages.is_empty(), "this row quotes no message: {row:?}");
        let is_printed = |message: &String| printed.iter().any(|template| template.contains(message));
        unknown.extend(messages.into_iter().filter(|message| !is_printed(message)));
    }

    assert!(unknown.is_empty(), "troubleshooting.md quotes messages that are not in the code: {unknown:#?}");
}

#[test]
fn templates_join_continued_lines_and_mask_placeholders() {
    let code = "let limit = 1;\nwarn!(\"node {id} is \\\nover {:?}\", limit);";
    assert_eq!(templates(code), ["node .. is over .."]);
}
