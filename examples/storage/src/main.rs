//! The command-line tool for a leaderless replicated key-value store. See `storage --help`.

mod cli;

use std::process::ExitCode;

/// Under overload, tens of thousands of calls are pending, and a client would spend a third of its time in
/// glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::main()
}
