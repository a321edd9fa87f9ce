//! The command line.

use std::path::PathBuf;

use clap::{ArgAction, Parser, Subcommand, ValueEnum};
use common::cli::{Connection, RecoverOptions};
use common::load::Load;
use common::options::node;

use crate::cli::config::Serve;

/// Replaces the shared help text for `--nodes`.
const NODES_HELP: &str = "The nodes, as `1=host:port,2=host:port`. For `serve`, all members of the cluster; use \
                          the same list on all of them";

/// A replicated key-value store on Raft: nodes, a client, and tools.
///
/// To try it, run `raft local`, which starts three nodes and a prompt. You can also set options in the environment,
/// such as `RAFT_NODES` for --nodes, and in the file of --config. The command line overrides the environment, which
/// overrides the file.
#[derive(Debug, Parser)]
#[command(version, mut_arg("nodes", |arg| arg.help(NODES_HELP)))]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connection: Connection,

    /// Log more, to stderr; twice or three times for even more.
    #[arg(long, short, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node, until SIGINT or SIGTERM.
    ///
    /// Once it serves, it prints `listening on <address>`.
    Serve(Serve),
    /// After a disaster: turn the directory of one stopped node into a new cluster.
    ///
    /// Use it when the majority has moved to other addresses or is lost for good, and to restore a copy. Stop all old nodes
    /// first, and run it with --dry-run on each directory. Recover only the newest, and keep the other directories.
    /// Writes that the recovered directory lacks are lost.
    /// The cluster gets a new id, and this node is its only member. Add the others with new, empty directories. Last, restart
    /// all nodes and clients with the full list in --nodes.
    #[command(override_usage = "raft recover --data <DIRECTORY> --dry-run\n       \
                                raft recover --data <DIRECTORY> --address <HOST:PORT>")]
    Recover(RecoverOptions),
    /// Start three nodes on this machine, and show a prompt.
    Local(LocalOptions),
    /// Load the cluster with reads and writes, and report how long they took.
    Bench(BenchOptions),
    #[command(flatten)]
    Client(ClientCommand),
}

/// The commands of a client, on the command line or at the prompt.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Set the value of a key.
    Put { key: String, value: String },
    /// Set the value of a key to the bytes of a file, or of stdin for `-`.
    PutFile { key: String, file: PathBuf },
    /// Read a key.
    Get {
        key: String,
        /// How fresh the value has to be.
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Freshness,
    },
    /// Write the value of a key to a file, or to stdout for `-`, byte for byte.
    GetFile { key: String, file: PathBuf },
    /// Delete a key.
    Delete { key: String },
    /// Compare and set: set the value of a key if it has the expected value.
    Cas {
        key: String,
        /// The expected value. Without it, the key must not exist.
        #[arg(long)]
        expect: Option<String>,
        /// The new value. Without it, the key is deleted.
        value: Option<String>,
    },
    /// Print the changes under a prefix as they happen.
    Watch {
        #[arg(default_value = "")]
        prefix: String,
        /// End after this number of changes.
        #[arg(long)]
        count: Option<u64>,
    },
    /// Print the state of each node.
    Status,
    /// Check that there is a leader that a quorum confirms. The exit code is 1 if not.
    Health,
    /// Change the members of the cluster.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Hand leadership over to a voter.
    Transfer { node: u32 },
    /// Compact the log of the leader, except for up to 2,000 recent entries.
    Compact,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Add a node as a learner, which gets the log but does not vote, and wait until it has caught up.
    Add {
        #[arg(value_parser = node, value_name = "ID=HOST:PORT")]
        node: (u32, String),
    },
    /// Let a learner vote.
    Promote {
        node: u32,
        #[command(flatten)]
        force: Force,
    },
    /// Set the list of nodes that vote.
    Voters {
        #[arg(value_delimiter = ',', required = true, value_name = "IDS")]
        voters: Vec<u32>,
        #[command(flatten)]
        force: Force,
    },
    /// Replace an old node with a new one, which needs another id.
    Replace {
        old: u32,
        #[arg(value_parser = node, value_name = "ID=HOST:PORT")]
        new: (u32, String),
        #[command(flatten)]
        force: Force,
    },
    /// Remove a node from the cluster.
    Remove {
        node: u32,
        #[command(flatten)]
        force: Force,
    },
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Force {
    /// Make the change even if no majority of the resulting voters answers. The cluster is then down until one does.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Freshness {
    /// The leader asks a quorum whether it still leads.
    Linearizable,
    /// The leader answers without asking while its lease is valid, which relies on clocks.
    Lease,
    /// Any node answers with the value that it has.
    Stale,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LocalOptions {
    /// How many nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(crate) size: u32,
    /// Keep the data in this directory. By default, it is deleted at the end.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data: Option<PathBuf>,
    /// Run this command instead of showing a prompt, and then end. Can be used several times.
    #[arg(long, short, value_name = "COMMAND")]
    pub(crate) execute: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BenchOptions {
    #[command(flatten)]
    pub(crate) load: Load,
    /// How fresh the values that are read have to be.
    #[arg(long, value_enum, default_value = "linearizable")]
    pub(crate) consistency: Freshness,
}
