//! Runs the `local` command's script, from `-e` or stdin.

use std::pin::pin;

use common::input::script::{Script, stdin_lines};
use common::output::{Exit, notice};
use common::terminate;
use raft::Client;
use tokio::runtime::Runtime;

use crate::cli::line::{self, Outcome};
use crate::cli::local::Local;

/// Runs the `execute` commands, or else the lines of stdin, until one of them fails.
pub(crate) fn run(runtime: &Runtime, client: &Client, local: &mut Local, execute: &[String]) -> Exit {
    let options = (1..).zip(execute.iter().cloned().map(Ok));
    let stdin = execute.is_empty().then(stdin_lines).into_iter().flatten();

    let mut script = Script::default();
    let mut interrupted = pin!(terminate::interrupted());
    for (number, text) in options.chain(stdin) {
        let outcome = match text {
            Ok(text) => runtime.block_on(line::run(client, local, &text, interrupted.as_mut())),
            Err(error) => {
                notice(&format!("error: {error}"));
                Outcome::Failed(Exit::Failure)
            }
        };

        match outcome {
            Outcome::Done { changes_store } => script.succeed(changes_store),
            Outcome::Failed(exit) => script.fail(exit),
            Outcome::Interrupted { changes_store: true } => script.fail(Exit::Unknown),
            Outcome::Interrupted { changes_store: false } => script.fail(Exit::Failure),
            Outcome::Quit => break,
        }

        if script.has_stopped() {
            notice(&format!("the script stopped at line {number}"));
            break;
        }
    }
    script.exit()
}
