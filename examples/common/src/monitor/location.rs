//! Detects whether an open file is still at its path. Writes to a deleted file succeed, so no I/O error
//! reveals this.

use std::fs::Metadata;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::directory::resolve;

/// A file's path, and the inode that it had when it was opened.
#[derive(Debug)]
pub(super) struct Location {
    /// The path as the user gave it. A restarted node would open this path.
    path: PathBuf,
    /// The path with symlinks and `..` resolved. It stays valid even if the original path passes through a
    /// directory that is later removed, such as that of an old release.
    resolved: PathBuf,
    inode: Option<u64>,
}

impl Location {
    pub(super) fn of(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Self { inode: path.metadata().ok().as_ref().map(inode), resolved: resolve(&path), path }
    }

    /// Returns the path if it now refers to a different file, or if neither it nor the resolved path exists.
    pub(super) fn missing_path(&self) -> Option<&Path> {
        let is_missing = match self.path.metadata().or_else(|_| self.resolved.metadata()) {
            Ok(file) => self.inode.is_some_and(|opened| opened != inode(&file)),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        };
        is_missing.then_some(&self.path)
    }
}

#[cfg(unix)]
fn inode(file: &Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(file)
}

/// Without inodes, a replaced file goes unnoticed.
#[cfg(not(unix))]
fn inode(_: &Metadata) -> u64 {
    0
}
