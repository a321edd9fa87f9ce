//! Checks that the options name exactly one store, so that no command runs on a store that the user did not
//! mean.

use std::env;

use common::input::script::is_script;

use crate::cli::args::{Args, Command};
use crate::cli::failure::Failure;

/// Checks the options that choose the store for the prompt, a script or the given `command`.
pub(crate) fn check(args: &Args, command: Option<&Command>) -> Result<(), Failure> {
    let prompt = &args.prompt;
    let has_nodes = !args.connection.nodes.is_empty();

    if command.is_some() && (prompt.temporary || !prompt.execute.is_empty()) {
        return Err(Failure::usage(
            "--temporary and --execute cannot be used with a command: pass the command to --execute instead",
        ));
    }
    if prompt.temporary && (has_nodes || prompt.data.is_some()) {
        return Err(Failure::usage(
            "--temporary cannot be used with --nodes or --data, which may also come from STORAGE_NODES, \
             STORAGE_DATA or the --config file",
        ));
    }

    // If `--data` comes from the environment, it may be meant for `serve`, so do not reject it.
    let runs_nodes = matches!(command, Some(Command::Serve(_) | Command::Cluster(_)));
    if has_nodes && !runs_nodes && prompt.data.is_some() && env::var_os("STORAGE_DATA").is_none() {
        return Err(Failure::usage(
            "--data applies only to in-process nodes, and cannot be used with --nodes",
        ));
    }
    if has_nodes || command.is_some() {
        return Ok(());
    }

    match &prompt.data {
        Some(data) if data.join("storage.redb").exists() => Err(Failure::Usage(format!(
            "{} is the directory of a node, not of an in-process store: to reach that node's store, set \
             --nodes or STORAGE_NODES",
            data.display()
        ))),
        None if !prompt.temporary && is_script(&prompt.execute) => Err(Failure::usage(
            "a script must name its store: set --nodes 1=host:port,... or STORAGE_NODES, pass --data \
             <DIRECTORY>, or pass --temporary for a store that is deleted on exit",
        )),
        _ => Ok(()),
    }
}
