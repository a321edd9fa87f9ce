//! Units of time and size, for expressions such as `250 * MS`.

use std::time::Duration;

/// One millisecond.
pub const MS: Duration = Duration::from_millis(1);
/// One second.
pub const SECOND: Duration = Duration::from_secs(1);
/// One minute.
pub const MINUTE: Duration = Duration::from_secs(60);
/// One hour.
pub const HOUR: Duration = Duration::from_hours(1);

/// The number of bytes in a kibibyte.
pub const KIB: usize = 1 << 10;
/// The number of bytes in a mebibyte.
pub const MIB: usize = 1 << 20;
