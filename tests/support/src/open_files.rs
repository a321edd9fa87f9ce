//! Raises the limit on open files.
//!
//! The macOS default of 256 is too low for `cargo test` on a machine with many cores: each running
//! `#[tokio::test]` holds four file descriptors, even if it never opens a socket.

/// Raises the limit on open files when a test binary starts. Put this in the binary's `main.rs`.
///
/// The test harness has no setup hook, but it starts tests in order of name. This macro therefore defines a
/// test whose name sorts first. A filter may skip that test, so the helpers that open many sockets or pipes
/// raise the limit, too.
#[macro_export]
macro_rules! raise_open_file_limit_at_startup {
    () => {
        #[test]
        fn _raise_open_file_limit() {
            $crate::raise_open_file_limit();
        }
    };
}

/// Raises this process's soft limit on open files, as far as its hard limit allows.
pub fn raise_open_file_limit() {
    #[cfg(unix)]
    unix::raise_limit();
}

#[cfg(unix)]
mod unix {
    use rustix::process::{Resource, getrlimit, setrlimit};

    /// The highest soft limit that every version of macOS accepts (`OPEN_MAX`).
    const TARGET: u64 = 10_240;
    /// A limit that is high enough for 64 concurrent tests.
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
