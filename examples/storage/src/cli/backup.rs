//! The `backup`, `verify` and `restore` commands.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal, Stdout};
use std::path::Path;
use std::process::ExitCode;

use common::input::is_standard_stream;
use common::output::Exit;
use common::terminate;
use gorums::membership::View;
use storage::backup::{self, BackupError, Destination, Progress, Size};
use storage::proto::RegistersClient;

use crate::cli::args::Connection;
use crate::cli::client::render;
use crate::cli::failure::Failure;
use crate::cli::output::{self, ProgressBar};

fn destination<'a>(file: &'a Path, force: bool, stdout: &'a mut Stdout) -> Result<Destination<'a>, Failure> {
    if !is_standard_stream(file) {
        return Ok(if force { Destination::ForcedFile(file) } else { Destination::File(file) });
    }
    if stdout.is_terminal() {
        return Err(Failure::usage(
            "refusing to write a backup to a terminal: redirect stdout, or specify a file",
        ));
    }
    Ok(Destination::Stream(stdout))
}

pub(crate) async fn save(connection: &Connection, file: &Path, force: bool) -> Result<ExitCode, Failure> {
    let mut stdout = io::stdout();
    let to = destination(file, force, &mut stdout)?;
    let store = connection.store()?;
    let interrupted = terminate::requested()?;

    // The status is only used to estimate progress. If this call fails, the backup fails too, and reports
    // why.
    let status = store.members().call(|nodes| nodes.report(())).majority().await.unwrap_or_default();
    let saved = tokio::select! {
        saved = backup::save_to(&store, to, bar(status.keys.saturating_sub(status.deleted))) => saved,
        // Dropping the backup future deletes the partial file.
        () = interrupted => Err(BackupError::File(std::io::ErrorKind::Interrupted.into())),
    };

    store.close().await;
    finish("saved", file, saved, &store.members().view())
}

pub(crate) fn save_directory(directory: &Path, file: &Path, force: bool) -> Result<ExitCode, Failure> {
    let saved = backup::save_directory_to(directory, destination(file, force, &mut io::stdout())?, bar(0));
    let code = finish("saved", file, saved, &View::default())?;
    output::notice(
        "warning: this is one node's copy. Acknowledged writes and deletions are missing if this node was \
         down, cut off or behind, and failed writes may be included.",
    );
    Ok(code)
}

/// Checks a backup. One without keys does not count as a success, so that a script does not replace its last
/// good backup with that of an empty store.
pub(crate) fn verify(file: &Path) -> Result<ExitCode, Failure> {
    let verified = if is_standard_stream(file) {
        backup::verify(io::stdin(), bar(0))
    } else {
        File::open(file).map_err(BackupError::File).and_then(|backup| backup::verify(backup, bar(0)))
    };

    if verified.as_ref().is_ok_and(|size| size.keys == 0) {
        output::notice(&format!("error: {}: the backup is intact, but has no keys", file.display()));
        return Ok(Exit::NoMatch.into());
    }

    let size = verified.map_err(|error| failure(file, error, &View::default()))?;
    let print = if is_standard_stream(file) { output::notice } else { output::result };
    print(&summary("verified", size));
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn restore(connection: &Connection, file: &Path) -> Result<ExitCode, Failure> {
    let store = connection.store()?;
    let restored = if is_standard_stream(file) {
        backup::restore_from(&store, io::stdin(), bar(0)).await
    } else {
        backup::restore(&store, file, bar(0)).await
    };

    store.close().await;
    finish("restored", file, restored, &store.members().view())
}

fn finish(
    verb: &str,
    file: &Path,
    result: Result<Size, BackupError>,
    view: &View,
) -> Result<ExitCode, Failure> {
    let size = result.map_err(|error| failure(file, error, view))?;
    let print = if is_standard_stream(file) { output::notice } else { output::done };
    print(&summary(verb, size));
    Ok(ExitCode::SUCCESS)
}

fn summary(verb: &str, size: Size) -> String {
    format!("{verb} {} keys, {} bytes", size.keys, size.bytes)
}

fn failure(file: &Path, error: BackupError, view: &View) -> Failure {
    match error {
        BackupError::Disk(error) => Failure::Disk(error),
        error => Failure::Backup {
            path: file.to_owned(),
            reason: reason(&error, view),
            has_written: matches!(error, BackupError::Unfinished(_)),
        },
    }
}

/// Formats `error`, describing quorum failures the same way as the other commands.
fn reason(error: &BackupError, view: &View) -> String {
    match error {
        BackupError::Store(error) => render::quorum_error(error.cause(), view),
        BackupError::Unfinished(cause) => format!(
            "the backup may be partially restored (run the restore again to finish): {}",
            reason(cause, view)
        ),
        error => error.to_string(),
    }
}

/// Returns a callback that shows a progress bar. `estimate` is the approximate number of keys, used if the
/// exact total is unknown.
fn bar(estimate: u64) -> impl Fn(Progress<'_>) {
    let bar = ProgressBar::new();
    let percent = Cell::new(0);

    move |progress| {
        let amount = |size: Size| format!("{} keys, {} MiB", size.keys, size.bytes >> 20);
        let text = match progress {
            Progress::Stalled(error) => {
                output::waiting_for(error.cause().nodes().iter().map(gorums::NodeError::node))
            }
            Progress::Checked(size) if bar.is_due() => format!("checked {}", amount(size)),
            Progress::Copied(size, keys) if bar.is_due() => {
                percent.set(size.keys * 100 / keys.unwrap_or(estimate).max(1));
                format!("copied {}", amount(size))
            }
            _ => return,
        };
        bar.show(percent.get(), &text);
    }
}
