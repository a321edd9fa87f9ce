//! Data directories that releases have written, kept with each file compressed by gzip.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

/// The folders in a directory, in order. Panics if there is none, because a test of each would pass.
pub fn folders(directory: impl AsRef<Path>) -> Vec<PathBuf> {
    folders_in(directory.as_ref())
}

fn folders_in(directory: &Path) -> Vec<PathBuf> {
    let mut folders: Vec<_> = entries(directory).filter(|path| path.is_dir()).collect();
    assert!(!folders.is_empty(), "{} has no folders", directory.display());
    folders.sort();
    folders
}

/// The content of a compressed file.
pub fn read(file: impl AsRef<Path>) -> Vec<u8> {
    decompress(file.as_ref())
}

fn decompress(file: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(File::open(file).unwrap()).read_to_end(&mut bytes).unwrap();
    bytes
}

/// Writes each `NAME.gz` of a fixture as `NAME` into a directory, which is created.
pub fn unpack(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    fs::create_dir_all(&to).unwrap();
    for file in entries(from.as_ref()).filter(|path| path.extension().is_some_and(|end| end == "gz")) {
        fs::write(to.as_ref().join(file.file_stem().unwrap()), read(&file)).unwrap();
    }
}

/// The files in a directory with their bytes, to check that nothing has changed.
pub fn contents(directory: impl AsRef<Path>) -> BTreeMap<PathBuf, Vec<u8>> {
    contents_of(directory.as_ref())
}

fn contents_of(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    entries(directory).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}
