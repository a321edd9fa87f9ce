//! The interactive prompt.

use std::io;
use std::path::Path;

use gorums::NodeId;
use gorums::membership::Members;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use tokio::runtime::Runtime;

use crate::cli::client::complete::complete;
use crate::cli::client::run::Next;
use crate::cli::client::session::{Session, Source};
use crate::cli::failure::Failure;
use crate::cli::logging::Logs;
use crate::cli::output;

/// Reads commands and runs them, until the user leaves.
pub(crate) fn run(
    runtime: &Runtime,
    session: &mut Session,
    logs: &Logs,
    history: Option<&Path>,
) -> Result<(), Failure> {
    let mut editor = editor().map_err(Failure::Prompt)?;
    if let Some(path) = history {
        load(&mut editor, path);
    }
    let result = read(runtime, session, logs, &mut editor);
    if let Some(path) = history
        && let Err(error) = editor.save_history(path)
    {
        output::notice(&format!("cannot save the history in {}: {error}", path.display()));
    }
    result
}

fn read(
    runtime: &Runtime,
    session: &mut Session,
    logs: &Logs,
    editor: &mut PromptEditor,
) -> Result<(), Failure> {
    let mut was_on = false;
    loop {
        // With a printer, rustyline holds back keys that arrive together until the next one comes. So there is a printer only
        // while the log is on. Without one, the log goes to stderr.
        if logs.is_on() != was_on {
            was_on = !was_on;
            match was_on.then(|| editor.create_external_printer()) {
                Some(Ok(printer)) => logs.print_above_prompt(printer),
                _ => logs.print_to_stderr(),
            }
        }
        // The last command may have started a node.
        let ids = session.runner.configuration().node_ids().map(NodeId::get).collect();
        editor.set_helper(Some(PromptHelper { ids, members: session.runner.store().members().clone() }));
        let line = match editor.readline("> ") {
            Ok(line) => line,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(ReadlineError::Interrupted) => {
                output::notice("(to leave, type `exit` or press Ctrl-D)");
                continue;
            }
            Err(error) => return Err(Failure::Prompt(error)),
        };
        if !line.trim().is_empty() {
            // This fails only for a history in a database.
            let _ = editor.add_history_entry(&line);
        }
        if runtime.block_on(session.line(&line, Source::Prompt, interrupted)) == Next::Exit {
            return Ok(());
        }
    }
}

/// Resolves at Ctrl-C.
async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

type PromptEditor = Editor<PromptHelper, DefaultHistory>;

fn editor() -> rustyline::Result<PromptEditor> {
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .history_ignore_space(true)
        .history_ignore_dups(true)?
        .build();
    Editor::with_config(config)
}

fn load(editor: &mut PromptEditor, path: &Path) {
    match editor.load_history(path) {
        Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => output::notice(&format!("cannot read the history in {}: {error}", path.display())),
        Ok(()) => {}
    }
}

/// Completes commands at the prompt.
struct PromptHelper {
    ids: Vec<u32>,
    members: Members,
}

impl Completer for PromptHelper {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let members: Vec<_> = self.members.configuration().node_ids().map(NodeId::get).collect();
        let (start, words) = complete(&line[..at], &self.ids, &members);
        let pair = |word: String| Pair { replacement: word.clone() + " ", display: word };
        Ok((start, words.into_iter().map(pair).collect()))
    }
}

impl Highlighter for PromptHelper {}

impl Hinter for PromptHelper {
    type Hint = String;
}

impl Validator for PromptHelper {}

impl Helper for PromptHelper {}
