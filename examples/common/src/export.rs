//! Writes a stored value to a file or to stdout.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use crate::database::is_database;
use crate::input::is_standard_stream;

/// Writes `value` unmodified to a file, or to stdout for `-`. Fails rather than replace a node's database.
pub fn write_value(file: &Path, value: &[u8]) -> io::Result<()> {
    if !is_standard_stream(file) {
        if is_database(file) {
            return Err(io::Error::other(
                "it is a database, which may hold a node's data: choose another file",
            ));
        }
        return std::fs::write(file, value);
    }

    let mut out = io::stdout().lock();
    match out.write_all(value).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_replaces_any_file_but_a_database() {
        let directory = tempfile::tempdir().unwrap();
        let [plain, database] = ["plain", "database"].map(|name| directory.path().join(name));
        drop(redb::Database::create(&database).unwrap());

        write_value(&plain, b"a longer value").unwrap();
        write_value(&plain, b"value").unwrap();
        assert_eq!(std::fs::read(plain).unwrap(), b"value");

        let error = write_value(&database, b"value").unwrap_err();
        assert!(error.to_string().contains("choose another file"), "{error}");
        redb::Database::open(database).unwrap();
    }
}
