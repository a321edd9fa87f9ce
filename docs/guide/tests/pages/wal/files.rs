use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

#[cfg(test)]
use gorums::testing::sim;

use super::log::LogFile;

/// Opens or creates a file named `log` in `directory`. This works only on Unix.
pub fn open_real(directory: &Path) -> io::Result<File> {
    let file = File::options().read(true).append(true).create(true).open(directory.join("log"))?;

    // A new file survives a power failure only if its directory has been synced.
    File::open(directory)?.sync_all()?;
    Ok(file)
}

impl LogFile for File {
    fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut file = self;
        file.rewind()?;

        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut file = self;
        file.write_all(bytes)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

#[cfg(test)]
impl LogFile for sim::File {
    fn read_all(&self) -> io::Result<Vec<u8>> {
        self.read()
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.append(bytes)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_blocking()
    }
}
