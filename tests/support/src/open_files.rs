//! The limit on open files.

/// Raises this process's soft limit on open files, as far as its hard limit allows.
///
/// Under cargo, `.cargo/raise-open-files` has already done so. This covers a test binary that is started
/// directly, for example by a debugger.
pub(crate) fn raise_open_file_limit() {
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
