//! Derives the server's connection limit from the open file limit.

/// The upper bound on the connection limit, regardless of the open file limit.
const MAX_CONNECTIONS: usize = 16_384;
/// The number of file descriptors reserved for data files, peer connections and HTTP. If the open file limit
/// is very low, two thirds of it are reserved instead.
const RESERVED: usize = 256;

/// Raises the open file limit as far as the system permits, and returns a connection limit for the server.
/// The limit keeps clients from using up the file descriptors that `/health` needs.
pub fn max_connections() -> usize {
    let files = raise_file_limit();
    let reserved = RESERVED.min(files / 3 * 2);
    files.saturating_sub(reserved).clamp(1, MAX_CONNECTIONS)
}

#[cfg(unix)]
fn raise_file_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    let files = if raised { maximum } else { current };
    // `None` means no limit.
    files.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

#[cfg(not(unix))]
fn raise_file_limit() -> usize {
    usize::MAX
}
