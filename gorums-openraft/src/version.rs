//! The types that differ between openraft's alpha and its stable releases.
//!
//! Two packages are built from this source. The `gorums-openraft-stable` build script sets
//! `cfg(stable_openraft)`.

#[cfg(not(stable_openraft))]
mod alpha;
#[cfg(stable_openraft)]
mod stable;

#[cfg(not(stable_openraft))]
pub(crate) use self::alpha::*;
#[cfg(stable_openraft)]
pub(crate) use self::stable::*;
