//! The `init` command, by which an operator declares that a node has never run before.
//!
//! A node cannot tell an empty directory from a lost one, so it starts a cluster only if all other initial
//! members confirm that it is new. `init` covers the cases in which they cannot. The declaration is stored
//! with the node's data, so it is lost together with that data. It is a command rather than an option of
//! `serve`, and fails on a directory that has been used, so that it cannot remain in a unit file or a
//! manifest.

use std::fmt::Display;
use std::path::PathBuf;

use crate::output;

/// The reason why `init` rejects a directory.
pub const ALREADY_USED: &str = "a node has already used this directory, so start it with `serve`. Remove \
    `init` from any script, unit file or manifest, where it would let a node that has lost its data start a \
    second cluster";

/// The reason why `init` rejects the directory of a node that is known to have run with another one.
pub const LOST: &str = "the node that last used this directory has lost its data: its peers know it with \
    another directory. Replace it with a node that has a new id and a new directory";

/// The first advice for a node that seems to have lost its data, which it cannot tell from a missing volume.
pub const CHECK_VOLUME: &str = "First check --data, and that its volume is mounted: if the original directory \
    is intact, start the node with it again";

/// The reason why a node that its peers have rejected does not start a cluster alone, even after `init`.
pub const KNOWN_MEMBER: &str = "this node has no data, but an existing cluster has recognized it as a \
    member, so starting alone would create a second cluster. If it has run before, replace it with a node \
    that has a new id and a new directory. Otherwise, list that cluster's members in --nodes";

/// Declare that a node has never run before, and exit.
///
/// A node with an empty directory starts a cluster only together with all other nodes in --nodes. Run this
/// command before a node's first start if it starts a cluster alone, or if its log asks you to.
///
/// Run it once, by hand. Never run it for a node that has lost its data, because acknowledged writes could
/// be lost. It fails if a node has already used the directory, or is known to have lost its data.
#[derive(Clone, Debug, clap::Args)]
pub struct Init {
    /// The node's data directory, which is created if necessary.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: PathBuf,
}

impl Init {
    /// Runs the command. `declare` must store the declaration in the [directory](Self::data).
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if `declare` fails.
    pub fn run<E: Display>(&self, declare: impl FnOnce() -> Result<(), E>) -> Result<(), String> {
        let data = self.data.display();
        declare().map_err(|error| format!("cannot initialize {data}: {error}"))?;

        output::done(&format!("initialized {data}: start the node with `serve`"));
        Ok(())
    }
}

/// Returns the reason why a node with an empty directory does not start a cluster alone.
pub fn lone_founder(program: &str) -> String {
    format!(
        "this node has no data, and --nodes lists no other node that could confirm that it is new. If it has \
         been a member before, its data is gone: replace it with a node that has a new id. Otherwise, to \
         start a cluster with only this node, run `{program} init --data <directory>` once, by hand, and \
         start the node again"
    )
}

/// Parses the `--first-start` flag, which `serve` rejects.
///
/// # Errors
///
/// The flag is set. The error says what to do instead.
pub fn reject_first_start(is_set: &str) -> Result<bool, &'static str> {
    match is_set {
        "false" => Ok(false),
        _ => Err("remove this option. If the node has never run, use the `init` command once instead"),
    }
}
