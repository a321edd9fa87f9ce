//! 64-bit FNV-1a, a hash that is stable across machines and releases.

use crate::proto::Version;

/// The initial hash value, before any entries are added.
pub(crate) const EMPTY: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Adds a key and its version to a hash.
pub(crate) fn add_entry(hash: u64, key: &[u8], version: Version) -> u64 {
    let Version { generation, number, writer } = version;
    let numbers = [key.len() as u64, generation, number, writer].map(u64::to_be_bytes);
    let bytes = key.iter().chain(numbers.as_flattened());
    bytes.fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}
