//! The `raft` command: runs a node or a client of the replicated store. See `raft --help` for details.

mod cli;

use std::process::ExitCode;

/// The engine allocates several times for every message, and mimalloc does that faster than glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::main()
}
