//! The resource usage of this process.

#[cfg(unix)]
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::allocator;

/// Raises the open file limit as far as the system permits, because 1,000 clients of three nodes need 6,000
/// file descriptors.
pub(crate) fn raise_file_limit() {
    // If this fails, a large measurement will report that it ran out of file descriptors.
    #[cfg(unix)]
    let _ = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard_limit)| setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit));
}

/// Cumulative CPU time, context switches and allocations at one point in time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) user_us: u64,
    pub(crate) system_us: u64,
    pub(crate) switches: u64,
    pub(crate) allocations: u64,
    pub(crate) allocated_bytes: u64,
}

impl Usage {
    /// Reads the current usage. CPU time and context switches are 0 on platforms without `getrusage`, such as
    /// Windows.
    pub(crate) fn now() -> Self {
        let (allocations, allocated_bytes) = allocator::counts();
        let counted = Self { allocations, allocated_bytes, ..Self::default() };

        #[cfg(unix)]
        if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
            use nix::sys::time::TimeValLike;
            let positive = |number: i64| u64::try_from(number).unwrap_or(0);
            return Self {
                user_us: positive(usage.user_time().num_microseconds()),
                system_us: positive(usage.system_time().num_microseconds()),
                switches: positive(usage.voluntary_context_switches() + usage.involuntary_context_switches()),
                ..counted
            };
        }
        counted
    }

    /// Returns the usage since `earlier`.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        Self {
            user_us: self.user_us.saturating_sub(earlier.user_us),
            system_us: self.system_us.saturating_sub(earlier.system_us),
            switches: self.switches.saturating_sub(earlier.switches),
            allocations: self.allocations.saturating_sub(earlier.allocations),
            allocated_bytes: self.allocated_bytes.saturating_sub(earlier.allocated_bytes),
        }
    }

    /// Returns this process's resident memory in KiB, or 0 on platforms without `/proc`.
    pub(crate) fn resident_kib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse().ok()).unwrap_or(0)
    }
}

/// Counts the requests that one server has received.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    requests: AtomicU64,
}

impl Counts {
    /// Counts one request or one-way message.
    pub(crate) fn request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn reports_cpu_time_memory_and_allocations() {
        let before = Usage::now();
        while Usage::now().since(&before).user_us + Usage::now().since(&before).system_us < 10_000 {
            std::hint::black_box(vec![1; 1_000]);
        }

        assert!(!cfg!(target_os = "linux") || Usage::resident_kib() > 0);
        let counted = Usage::now().since(&before).allocations > 0;
        assert_eq!(counted, cfg!(feature = "count-alloc"));
    }
}
