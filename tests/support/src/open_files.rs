//! The limit on open files.

/// Raises this process's soft limit on open files, as far as its hard limit allows.
///
/// The macOS default of 256 is too low for `cargo test` on a machine with many cores. Each running
/// `#[tokio::test]` holds four file descriptors, even if it never opens a socket.
///
/// The test harness has no setup hook, so the helpers that start servers and processes call this function.
/// The first call raises the limit for all tests in the binary.
pub fn raise_open_file_limit() {
    #[cfg(unix)]
    unix::raise_limit();
}

#[cfg(unix)]
mod unix {
    use rustix::process::{Resource, getrlimit, setrlimit};

    /// The highest soft limit that every version of macOS accepts (`OPEN_MAX`).
    const TARGET: u64 = 10_240;
    /// Enough for 64 concurrent tests.
    const SUFFICIENT: u64 = 1_024;

    pub(super) fn raise_limit() {
        let mut limit = getrlimit(Resource::Nofile);

        // `None` means unlimited.
        let soft = limit.current.unwrap_or(u64::MAX);
        let hard = limit.maximum.unwrap_or(u64::MAX);

        if hard < SUFFICIENT {
            // The harness shows this only for tests that fail.
            eprintln!("note: the hard limit of {hard} open files may be too low; try fewer `--test-threads`");
        }

        let target = TARGET.min(hard);
        if soft < target {
            limit.current = Some(target);
            setrlimit(Resource::Nofile, limit)
                .expect("a process may raise its soft limit up to its hard limit");
        }
    }
}
