//! The global allocator. Cargo features can replace the system allocator with mimalloc or a counting
//! allocator.

#[cfg(feature = "count-alloc")]
#[global_allocator]
static COUNTING: &stats_alloc::StatsAlloc<std::alloc::System> = &stats_alloc::INSTRUMENTED_SYSTEM;

#[cfg(all(feature = "mimalloc", not(feature = "count-alloc")))]
#[global_allocator]
static MIMALLOC: mimalloc::MiMalloc = mimalloc::MiMalloc;

// With both features, this tells cargo that the dependency is unused on purpose.
#[cfg(all(feature = "mimalloc", feature = "count-alloc"))]
use mimalloc as _;

/// The allocator's name, as shown in reports.
pub(crate) const NAME: &str = if cfg!(feature = "count-alloc") {
    "system, counting"
} else if cfg!(feature = "mimalloc") {
    "mimalloc"
} else {
    "system"
};

/// Returns the number of heap allocations so far, including reallocations, and the number of bytes allocated.
#[cfg(feature = "count-alloc")]
pub(crate) fn counts() -> (u64, u64) {
    let stats = COUNTING.stats();
    ((stats.allocations + stats.reallocations) as u64, stats.bytes_allocated as u64)
}

/// Returns zeros, because allocations are counted only with the `count-alloc` feature.
#[cfg(not(feature = "count-alloc"))]
pub(crate) fn counts() -> (u64, u64) {
    (0, 0)
}
