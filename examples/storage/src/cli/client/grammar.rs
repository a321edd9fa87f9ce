//! Looks up a list of words in clap's command tree. Used by parsing, completion and help.

use clap::{Arg, Command};

/// The command, operation and arguments that a list of words selects in the command tree. The first word
/// names the command.
pub(crate) struct Position<'a> {
    pub(crate) command: &'a Command,
    pub(crate) operation: Option<&'a Command>,
    /// The words that follow the operation's name, or the command's name if there is no operation.
    pub(crate) arguments: &'a [String],
}

impl<'a> Position<'a> {
    pub(crate) fn new(grammar: &'a Command, words: &'a [String]) -> Option<Self> {
        let (name, rest) = words.split_first()?;
        let command = grammar.find_subcommand(name)?;

        // The operation, if any, follows the command's own arguments.
        let index = command.get_positionals().count();
        let operation = rest.get(index).and_then(|name| command.find_subcommand(name));
        Some(Self { command, operation, arguments: &rest[operation.map_or(0, |_| index + 1)..] })
    }

    /// Returns the operation if there is one, and the command otherwise.
    pub(crate) fn innermost(&self) -> &'a Command {
        self.operation.unwrap_or(self.command)
    }

    pub(crate) fn next_argument(&self) -> Option<&'a Arg> {
        self.innermost().get_positionals().nth(self.arguments.len())
    }

    /// Returns the first word that is neither an argument nor an operation.
    pub(crate) fn stray_word(&self) -> Option<&'a String> {
        self.arguments.get(self.innermost().get_positionals().count())
    }
}

/// Returns the subcommand names: the grammar's commands, or a command's operations.
pub(crate) fn names(command: &Command) -> impl Iterator<Item = &str> {
    command.get_subcommands().map(Command::get_name)
}

/// Returns an argument's value name, such as `NODE`.
pub(crate) fn kind(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name)
}

/// Formats a usage line, such as `rpc <node> <operation>`, or `rpc <node> read <key>` if `operation` is
/// given.
pub(crate) fn usage(command: &Command, operation: Option<&Command>) -> String {
    let arguments = command.get_positionals().map(|argument| match kind(argument).to_lowercase() {
        choices if choices.contains('|') => choices,
        name if argument.is_required_set() => format!("<{name}>"),
        name => format!("[{name}]"),
    });
    let operation = operation.map_or("<operation>".to_owned(), |operation| usage(operation, None));
    let words = arguments.chain(command.has_subcommands().then_some(operation));
    words.fold(command.get_name().to_owned(), |usage, word| usage + " " + &word)
}
