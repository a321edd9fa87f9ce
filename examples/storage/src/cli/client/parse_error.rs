//! Error messages for invalid commands, including hints and usage.

use std::error::Error;

use clap::Command;

use crate::cli::client::grammar::{Position, names, usage};

/// Rewrites a clap error for the prompt, where commands have no options.
pub(crate) fn explain(error: &clap::Error, position: &Position<'_>) -> String {
    if let Some(invalid) = error.source() {
        return format!("{invalid}\nusage: {}", usage(position.command, None));
    }

    let command = position.innermost();
    let name = command.get_name();
    let operations = names(command).collect::<Vec<_>>().join(", ");

    let message = match (position.stray_word(), position.next_argument()) {
        (Some(word), _) if command.has_subcommands() => {
            unknown("operation", word, names(command), &format!("expected one of {operations}"))
        }
        (Some(word), _) => {
            format!(
                "unexpected argument `{}`; put quotes around values that contain spaces",
                word.escape_debug()
            )
        }
        (_, Some(missing)) => {
            format!("`{name}` needs {}", missing.get_help().unwrap_or_default()).to_lowercase()
        }
        _ if command.has_subcommands() => format!("`{name}` needs an operation, one of {operations}"),
        _ => error.kind().to_string(),
    };

    format!("{message}\nusage: {}", usage(position.command, position.operation))
}

/// Returns the error message for an unknown command.
pub(crate) fn unknown_command(grammar: &Command, name: &str) -> String {
    if let Some(operation) = grammar.find_subcommand("qc").and_then(|qc| qc.find_subcommand(name)) {
        return format!("`{name}` is an operation: specify the nodes, as in `qc {}`", usage(operation, None));
    }
    let aliases = grammar.get_subcommands().flat_map(Command::get_all_aliases);
    unknown("command", name, names(grammar).chain(aliases), "`help` lists all commands")
}

/// Formats an error that suggests a similar name, or falls back to `hint` if there is none.
fn unknown<'a>(what: &str, name: &str, known: impl Iterator<Item = &'a str>, hint: &str) -> String {
    let hint = closest(name, known).map_or(hint.to_owned(), |known| format!("did you mean `{known}`?"));
    format!("unknown {what} `{}`; {hint}", name.escape_debug())
}

/// Returns the known name that is most similar to `name`, if any is close enough.
fn closest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let limit = if name.chars().count() <= 3 { 1 } else { 2 };
    // Truncate long input, since 32 characters are already too many to match any known name.
    let name: String = name.chars().take(32).collect();
    let distances = known.map(|known| (strsim::osa_distance(&name, known), known));
    distances.filter(|&(distance, _)| distance <= limit).min().map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_similar_names() {
        let known = || ["read", "write", "qc", "rpc"].into_iter();
        for (name, expected) in [
            ("raed", Some("read")),
            ("wirte", Some("write")),
            ("writes", Some("write")),
            ("rpx", Some("rpc")),
            ("q", Some("qc")),
            ("delete", None),
            ("", None),
        ] {
            assert_eq!(closest(name, known()), expected, "{name}");
        }
    }
}
