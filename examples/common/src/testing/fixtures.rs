//! Data directories recorded from past releases. Each file is stored gzip-compressed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

/// Returns the subdirectories of `directory`, sorted. Panics if there are none, because a test that loops
/// over them would pass trivially.
pub fn folders(directory: impl AsRef<Path>) -> Vec<PathBuf> {
    folders_in(directory.as_ref())
}

fn folders_in(directory: &Path) -> Vec<PathBuf> {
    let mut folders: Vec<_> = entries(directory).filter(|path| path.is_dir()).collect();
    assert!(!folders.is_empty(), "{} has no subdirectories", directory.display());
    folders.sort();
    folders
}

/// Returns the decompressed contents of a file.
pub fn read(file: impl AsRef<Path>) -> Vec<u8> {
    decompress(file.as_ref())
}

fn decompress(file: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(File::open(file).unwrap()).read_to_end(&mut bytes).unwrap();
    bytes
}

/// Decompresses each `NAME.gz` in `from` to `NAME` in `to`, creating that directory if needed.
pub fn unpack(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    fs::create_dir_all(&to).unwrap();
    for file in entries(from.as_ref()).filter(|path| path.extension().is_some_and(|end| end == "gz")) {
        fs::write(to.as_ref().join(file.file_stem().unwrap()), read(&file)).unwrap();
    }
}

/// Returns the contents of each file in a directory, so that a test can check that nothing changed.
pub fn contents(directory: impl AsRef<Path>) -> BTreeMap<PathBuf, Vec<u8>> {
    contents_of(directory.as_ref())
}

fn contents_of(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    entries(directory).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}
