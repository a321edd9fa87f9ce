//! Values from files and stdin.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Whether the name of a file stands for stdin or stdout.
pub fn is_standard_stream(file: &Path) -> bool {
    file == Path::new("-")
}

/// Reads the bytes of a file, or of stdin for `-`.
///
/// # Errors
///
/// The file cannot be read, or has more than `limit_mib` MiB. The rest is not read.
pub fn read_value(file: &Path, limit_mib: u64) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if is_standard_stream(file) { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let (limit, mut value) = (limit_mib << 20, Vec::new());
    if source.take(limit + 1).read_to_end(&mut value)? as u64 > limit {
        return Err(io::Error::other(format!("it is longer than {limit_mib} MiB, the limit for a value")));
    }
    Ok(value)
}
