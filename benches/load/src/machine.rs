//! A description of the machine that the measurements ran on.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::allocator;

/// The properties of a machine and build that affect the results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) cpu: String,
    pub(crate) cores: usize,
    pub(crate) kernel: String,
    pub(crate) compiler: String,
    pub(crate) allocator: String,
    /// The gorums version, which all crates in the workspace share.
    #[serde(default)]
    pub(crate) gorums: String,
}

impl Machine {
    /// Describes the current machine, using `/proc` where it is available.
    pub(crate) fn current() -> Self {
        let read = |file| std::fs::read_to_string(file).unwrap_or_default();
        let info = read("/proc/cpuinfo");
        let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));

        // Keep only the major and minor version, because the rest of the release string reveals who built the
        // kernel.
        let release = read("/proc/sys/kernel/osrelease");
        let version: Vec<_> = release.trim().split(['.', '-']).take(2).collect();

        Self {
            cpu: model.map_or(std::env::consts::ARCH, |(_, model)| model.trim()).to_owned(),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            kernel: format!("{} {}", std::env::consts::OS, version.join(".")),
            compiler: env!("COMPILER").to_owned(),
            allocator: allocator::NAME.to_owned(),
            gorums: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cpu, cores, kernel, compiler, allocator, .. } = self;
        write!(f, "{cpu}, {cores} cores, {kernel}, {compiler}, allocator: {allocator}")
    }
}
