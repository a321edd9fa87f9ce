//! A stand-in for the `getrandom` crate, so that a simulation's seed also seeds `rand::thread_rng`.
//!
//! The bytes are predictable. Never patch this into a program that needs secrets.

/// This stand-in never fails.
pub type Error = std::convert::Infallible;

/// Fills `bytes` from `fastrand`, which a simulation seeds for each host.
pub fn getrandom(bytes: &mut [u8]) -> Result<(), Error> {
    fastrand::fill(bytes);
    Ok(())
}
