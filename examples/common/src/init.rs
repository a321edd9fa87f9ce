//! The `init` command, by which an operator declares that an initial member has never run before.
//!
//! A node cannot tell a new directory from a lost one, so an empty directory never starts a cluster. `init` is
//! a command rather than an option of `serve`, and fails on a directory that has been used, so that it cannot
//! remain in a unit file or a manifest.
//!
//! A running node locks its database, so the two communicate through empty files. The node creates
//! `uninitialized` while it accepts the declaration, and `init` answers with `initialized`. The node then
//! records the declaration with its data, where it is lost together with that data, and deletes both files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::cli::SetupError;
use crate::database::sync_directory;
use crate::format::prepare_directory;
use crate::output;

const UNINITIALIZED: &str = "uninitialized";
const INITIALIZED: &str = "initialized";
/// How often a waiting node looks for the declaration. An operator does not notice this delay.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why `init` rejects a directory.
pub const ALREADY_USED: &str = "a node has already used this directory, and is not waiting for `init`: start \
    it with `serve`, and follow its log. Remove `init` from any script, unit file or manifest, where it would let a node that has \
    lost its data start a second cluster";

/// The reason why a node that is known to have run with another disk cannot be declared new.
pub const LOST: &str = "the node that last used this directory has lost its data: its peers know it with \
    another directory. Replace it with a node that has a new id and a new directory";

/// The first advice for a node that seems to have lost its data, which it cannot tell from a missing volume.
pub const CHECK_VOLUME: &str = "First check --data, and that its volume is mounted: if the original directory \
    is intact, start the node with it again";

/// Declare that an initial member of a new cluster has never run before, and exit.
///
/// Run this command once for each node in --nodes, before it starts or while it waits. Nodes that join an
/// existing cluster do not need it.
///
/// Run it by hand. Never run it for a node that has lost its data, because acknowledged writes could be lost.
/// It fails if a node has already used the directory.
#[derive(Clone, Debug, clap::Args)]
pub struct Init {
    /// The node's data directory, which is created if necessary.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: PathBuf,
}

impl Init {
    /// Runs the command, for a program that keeps its data in `files`.
    ///
    /// # Errors
    ///
    /// Fails if the directory has been used, or cannot be written.
    pub fn run(&self, files: &[&str]) -> Result<ExitCode, SetupError> {
        declare(&self.data, files)?;
        output::done(&format!("initialized {}", self.data.display()));
        Ok(ExitCode::SUCCESS)
    }
}

/// Leaves the declaration in `directory`, for its node to find.
pub(crate) fn declare(directory: &Path, files: &[&str]) -> Result<(), SetupError> {
    let declared = prepare_directory(directory, files).and_then(|()| {
        if !accepts_declaration(directory, files) {
            return Err(io::Error::other(ALREADY_USED));
        }
        create_marker(directory, INITIALIZED)
    });
    declared
        .map_err(|error| SetupError::Failed(format!("cannot initialize {}: {error}", directory.display())))
}

/// A node creates its marker before its files, so checking in the opposite order cannot miss a node that is
/// just starting.
pub(crate) fn accepts_declaration(directory: &Path, files: &[&str]) -> bool {
    is_empty(directory, files) || directory.join(UNINITIALIZED).exists()
}

fn is_empty(directory: &Path, files: &[&str]) -> bool {
    !files.iter().any(|file| directory.join(file).exists())
}

/// Creates an empty file, unless it exists. It may belong to another user, if `init` was run with `sudo`.
fn create_marker(directory: &Path, name: &str) -> io::Result<()> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

    match options.write(true).create_new(true).open(directory.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|_| sync_directory(directory)),
    }
}

/// The node's side of `init`, and what the node is waiting for before it can take part in a cluster. Clones
/// share their state. The default has no directory, and never finds a declaration.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    directory: Option<PathBuf>,
    reason: watch::Sender<Option<String>>,
}

impl Setup {
    /// [Prepares](prepare_directory) a node's directory. Call this before creating its `files`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written, or belongs to another program.
    pub fn begin(directory: &Path, files: &[&str]) -> io::Result<Self> {
        prepare_directory(directory, files)?;
        if is_empty(directory, files) {
            create_marker(directory, UNINITIALIZED)?;
        }
        Ok(Self { directory: Some(directory.to_owned()), ..Self::default() })
    }

    /// Lets `init` succeed on a directory that already has files, none of which a cluster relies on.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub fn accept_init(&self) -> io::Result<()> {
        self.directory.as_ref().map_or(Ok(()), |directory| create_marker(directory, UNINITIALIZED))
    }

    /// Returns whether `init` has been run, and the node has yet to [close](Self::close) the setup.
    pub fn is_declared(&self) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.join(INITIALIZED).exists())
    }

    /// Waits until `init` has been run.
    pub async fn declared(&self) {
        while !self.is_declared() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Discards any declaration, and makes `init` fail from now on. Call this once the node has recorded the
    /// declaration, and whenever it does not need one.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub fn close(&self) -> io::Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };

        for marker in [UNINITIALIZED, INITIALIZED].map(|name| directory.join(name)) {
            if marker.exists() {
                fs::remove_file(marker)?;
                sync_directory(directory)?;
            }
        }
        Ok(())
    }

    /// Returns the instructions for a node that waits for `init`, and knows of no running cluster.
    pub fn init_advice(&self, program: &str) -> String {
        let directory = self.directory.as_ref().map_or("<directory>".as_ref(), PathBuf::as_path).display();
        format!(
            "this node has no data, and is waiting for `init`. If the cluster is new, run \
             `{program} init --data {directory}` once, by hand, and likewise for each initial member. If this \
             node has run before, its data is missing. {CHECK_VOLUME}. Otherwise, replace it with a node that \
             has a new id"
        )
    }

    /// Records what the node is waiting for, or that it no longer waits. Logs each new reason.
    pub fn set_reason(&self, reason: Option<String>) {
        if self.reason.send_replace(reason.clone()) != reason
            && let Some(reason) = reason
        {
            tracing::warn!("{reason}");
        }
    }

    /// Checks that the node is not waiting.
    ///
    /// # Errors
    ///
    /// Returns what the node is waiting for, and what the operator can do about it.
    pub fn check(&self) -> Result<(), String> {
        self.reason.borrow().clone().map_or(Ok(()), Err)
    }
}
