//! The data directory for local nodes.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

use crate::output::notice;

/// A data directory. If it is temporary, it is deleted on drop.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    is_temporary: bool,
}

impl Directory {
    /// Uses `kept` if it is set. Otherwise, creates a temporary directory whose name starts with `program`.
    pub fn new(kept: Option<PathBuf>, program: &str) -> Self {
        let is_temporary = kept.is_none();
        let temporary = || match tempfile::TempDir::with_prefix(format!("{program}-")) {
            Ok(directory) => directory.keep(),
            // Fall back to a path that does not exist yet. The first node to start either creates it,
            // including its parents, or reports the error.
            Err(_) => {
                std::env::temp_dir().join(format!("{program}-{:x}", RandomState::new().hash_one(program)))
            }
        };
        Self { path: resolve(&kept.unwrap_or_else(temporary)), is_temporary }
    }

    /// Returns the directory's absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            notice(&format!("cannot delete {}: {error}", self.path.display()));
        }
    }
}

/// Makes a path absolute, and resolves symlinks and `..` in the part that exists. The result stays valid if
/// the working directory is removed.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.ancestors().find_map(|known| {
        let mut resolved = known.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(known).ok()?);
        Some(resolved)
    });
    resolved.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_directory_starts_empty_and_is_deleted_on_drop() {
        let first = Directory::new(None, "test");
        let data = first.path().join("data");
        std::fs::create_dir_all(&data).unwrap();

        assert!(!Directory::new(None, "test").path().join("data").exists());

        drop(first);
        assert!(!data.exists());
    }
}
