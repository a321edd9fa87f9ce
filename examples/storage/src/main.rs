//! A replicated key-value store without a leader, with a command line: see `storage --help`.

mod cli;

use std::process::ExitCode;

/// Under overload, tens of thousands of calls wait. glibc's allocator then takes a third of a client's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::main()
}
