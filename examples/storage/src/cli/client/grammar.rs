//! Where words lead in clap's tree of commands. Parsing, completion and help share this.

use clap::{Arg, Command};

/// The end of some words, of which the first is a command.
pub(crate) struct Position<'a> {
    pub(crate) command: &'a Command,
    pub(crate) operation: Option<&'a Command>,
    /// The words after the name of the operation, or else of the command.
    pub(crate) arguments: &'a [String],
}

impl<'a> Position<'a> {
    pub(crate) fn new(grammar: &'a Command, words: &'a [String]) -> Option<Self> {
        let (name, rest) = words.split_first()?;
        let command = grammar.find_subcommand(name)?;
        let place = command.get_positionals().count();
        let operation = rest.get(place).and_then(|name| command.find_subcommand(name));
        Some(Self { command, operation, arguments: &rest[operation.map_or(0, |_| place + 1)..] })
    }

    /// The operation, or else the command.
    pub(crate) fn innermost(&self) -> &'a Command {
        self.operation.unwrap_or(self.command)
    }

    pub(crate) fn next_argument(&self) -> Option<&'a Arg> {
        self.innermost().get_positionals().nth(self.arguments.len())
    }

    /// The first word that is neither an argument nor an operation.
    pub(crate) fn stray_word(&self) -> Option<&'a String> {
        self.arguments.get(self.innermost().get_positionals().count())
    }
}

/// The names of the commands of the grammar, or of the operations of a command.
pub(crate) fn names(command: &Command) -> impl Iterator<Item = &str> {
    command.get_subcommands().map(Command::get_name)
}

/// What an argument is, as `NODE`.
pub(crate) fn kind(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name)
}

/// As `rpc <node> <operation>`, or as `rpc <node> read <key>` with an operation.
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
